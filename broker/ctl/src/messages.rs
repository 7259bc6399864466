//! Messages as they are published.

use std::io::{BufRead as _, BufReader, ErrorKind};
use std::num::NonZeroUsize;

use clap::Args;
use rollcall_terminal::cell;
use serde_json::Value;

use super::error::Error;
use super::node::{Node, encoded};
use super::retained::shortened;

#[derive(Debug, Args)]
pub(super) struct Watched {
    /// Topics, or filters such as 'plant/7/#'
    #[arg(required = true, value_name = "FILTER")]
    filters: Vec<String>,
    /// Begin with the messages that are retained already
    #[arg(long)]
    retained: bool,
    /// Stop after this many messages
    #[arg(long, value_name = "NUMBER")]
    count: Option<NonZeroUsize>,
}

impl Node<'_> {
    pub(super) fn messages(&self, watched: &Watched) -> Result<(), Error> {
        let filters: String = watched.filters.iter().map(|filter| format!("&filter={}", encoded(filter))).collect();
        let path = format!("messages?retained={}{filters}", watched.retained);
        let answer = self.send("GET", &path, "text/event-stream")?;
        let mut left = watched.count.map_or(usize::MAX, NonZeroUsize::get);
        for line in BufReader::new(answer.into_body().into_reader()).lines() {
            let line = line.map_err(Error::BrokenOff)?;
            let Some(data) = line.strip_prefix("data:") else { continue };
            let Ok(message) = serde_json::from_str::<Value>(data) else { continue };
            if let Some(dropped) = message["dropped"].as_u64() {
                eprintln!("{dropped} messages are missing here: they came faster than they were read");
                continue;
            }
            self.print(&message, |message| {
                println!("{}  {}", cell(&message["topic"]), cell(&shortened(message)["payload"]));
            });
            left -= 1;
            if left == 0 {
                return Ok(());
            }
        }
        Err(Error::BrokenOff(ErrorKind::UnexpectedEof.into()))
    }
}
