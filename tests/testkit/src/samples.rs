//! Parses a node's `/metrics` into samples.

use std::collections::BTreeMap;

use reqwest::Method;

use crate::http::ApiClient;

/// One line of the Prometheus text format: a metric's name, labels and value.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricSample {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub value: f64,
}

impl MetricSample {
    fn parse(line: &str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = match series.split_once('{') {
            Some((name, labels)) => {
                (name, labels.strip_suffix("\"}")?.split("\",").map(parse_label).collect::<Option<_>>()?)
            }
            None => (series, BTreeMap::new()),
        };
        Some(MetricSample { name: name.to_owned(), labels, value: value.parse().ok()? })
    }

    /// Returns a string that identifies the sample's series: its name and labels.
    pub fn series(&self) -> String {
        format!("{}{:?}", self.name, self.labels)
    }
}

fn parse_label(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once("=\"")?;
    Some((name.to_owned(), value.to_owned()))
}

/// Scrapes a node and returns all samples. Panics on a line that cannot be parsed.
pub async fn fetch_samples(api: &ApiClient) -> Vec<MetricSample> {
    let response = api.request(Method::GET, "/metrics", None).await.expect("failed to fetch /metrics");
    let text = response.text().await.expect("failed to read /metrics");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| MetricSample::parse(line).unwrap_or_else(|| panic!("no sample: {line}"))).collect()
}

/// Sums the samples with this name that have at least these labels. Returns 0 if there are none.
pub fn sum_samples(samples: &[MetricSample], name: &str, labels: &[(&str, &str)]) -> f64 {
    let has =
        |sample: &&MetricSample| labels.iter().all(|(key, value)| sample.labels.get(*key).is_some_and(|v| v == value));
    samples.iter().filter(|sample| sample.name == name).filter(has).map(|sample| sample.value).sum()
}
