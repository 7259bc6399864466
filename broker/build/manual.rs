//! Renders the runbooks, and the documents that they link to, as HTML. Every node serves them, and alerts link to them.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd, html};

const DOCS_DIR: &str = "../docs";
const RUNBOOKS_NAME: &str = "runbooks";

/// Writes each document to `dir` as `NAME.html`, and returns their names.
pub fn build(dir: &Path) -> io::Result<BTreeSet<String>> {
    fs::create_dir_all(dir)?;
    let runbooks = read_document(RUNBOOKS_NAME)?;
    let linked = parse_markdown(&runbooks).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => parse_document_link(&dest_url).map(|(name, _)| name.to_owned()),
        _ => None,
    });
    let names: BTreeSet<String> = linked.chain([RUNBOOKS_NAME.to_owned()]).collect();
    for name in &names {
        fs::write(dir.join(format!("{name}.html")), render_page(&read_document(name)?, &names))?;
    }
    Ok(names)
}

fn read_document(name: &str) -> io::Result<String> {
    let path = format!("{DOCS_DIR}/{name}.md");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).map_err(|cause| io::Error::other(format!("{path}: {cause}")))
}

fn parse_markdown(text: &str) -> impl Iterator<Item = Event<'_>> {
    Parser::new_ext(text, Options::ENABLE_TABLES)
}

/// Splits a link to a sibling Markdown document into its name and its anchor, including the `#`. Returns `None` for
/// other links.
fn parse_document_link(link: &str) -> Option<(&str, &str)> {
    let (path, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
    path.strip_suffix(".md").filter(|name| !name.contains('/')).map(|name| (name, anchor))
}

/// Returns the target that a link has on a node, or `None` if the target only exists in the repository.
fn rewrite_link(link: &str, names: &BTreeSet<String>) -> Option<String> {
    if link.starts_with('#') || link.contains("://") {
        return Some(link.to_owned());
    }
    let (name, anchor) = parse_document_link(link).filter(|(name, _)| names.contains(*name))?;
    Some(format!("{name}{anchor}"))
}

/// Renders a Markdown document as an HTML page. Images, and links to documents outside `names`, are reduced to their
/// text.
fn render_page(text: &str, names: &BTreeSet<String>) -> String {
    let mut events: Vec<Event<'_>> = parse_markdown(text).collect();
    let mut is_kept = true;
    for index in 0..events.len() {
        let title = match events[index] {
            Event::Start(Tag::Heading { .. }) => heading_anchor(&events[index + 1..]),
            _ => String::new(),
        };
        match &mut events[index] {
            Event::Start(Tag::Heading { id, .. }) => *id = Some(title.into()),
            Event::Start(Tag::Link { dest_url, .. }) => {
                let target = rewrite_link(dest_url, names);
                is_kept = target.is_some();
                *dest_url = target.unwrap_or_default().into();
            }
            _ => {}
        }
        let is_link = matches!(events[index], Event::Start(Tag::Link { .. }) | Event::End(TagEnd::Link));
        let is_image = matches!(events[index], Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image));
        if is_image || (is_link && !is_kept) {
            events[index] = Event::Text(CowStr::Borrowed(""));
        }
    }
    let title = text.lines().next().unwrap_or_default().trim_start_matches("# ");
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>Rollcall: {title}</title>\n\
         <link rel=\"icon\" href=\"/icon.svg\" type=\"image/svg+xml\">\n<link rel=\"stylesheet\" href=\"/page.css\">\n\
         <main class=\"manual\">\n"
    );
    html::push_html(&mut page, events.into_iter());
    page + "</main>\n</html>\n"
}

/// Returns a heading's anchor as GitHub derives it. `events` begin just after the heading's start tag.
fn heading_anchor(events: &[Event<'_>]) -> String {
    let inside = events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
    let text: String = inside
        .filter_map(|event| match event {
            Event::Text(text) | Event::Code(text) => Some(text.to_lowercase()),
            _ => None,
        })
        .collect();
    text.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).map(|c| if c == ' ' { '-' } else { c }).collect()
}
