//! Renders the runbooks, the documents that they link to, and the reference pages of those, as HTML. Every node serves
//! them, and alerts link to them.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd, html};

const DOCS_DIR: &str = "../docs";
const GUIDES_DIR: &str = "guides/";
const REFERENCE_DIR: &str = "reference/";
const RUNBOOKS_NAME: &str = "reference/runbooks";
/// The guides that nodes serve although the runbooks do not link to them.
const OTHER_GUIDES: [&str; 2] = ["guides/database-auth", "guides/monitoring"];

/// Writes each document to `dir` as `NAME.html`, and returns their names.
pub fn build(dir: &Path) -> io::Result<BTreeSet<String>> {
    fs::create_dir_all(dir.join(GUIDES_DIR))?;
    fs::create_dir_all(dir.join(REFERENCE_DIR))?;
    let mut names = linked_documents(RUNBOOKS_NAME)?;
    names.insert(RUNBOOKS_NAME.to_owned());
    names.extend(OTHER_GUIDES.map(str::to_owned));
    for guide in names.clone() {
        names.extend(linked_documents(&guide)?.into_iter().filter(|name| name.starts_with(REFERENCE_DIR)));
    }
    for name in &names {
        fs::write(dir.join(format!("{name}.html")), render_page(name, &read_document(name)?, &names))?;
    }
    Ok(names)
}

/// Returns the path at which a node serves the document `name`.
pub fn address(name: &str) -> String {
    // Alert rules link to the short path.
    if name == RUNBOOKS_NAME { "/docs/runbooks".to_owned() } else { format!("/docs/{name}") }
}

fn linked_documents(page: &str) -> io::Result<BTreeSet<String>> {
    let text = read_document(page)?;
    let linked = parse_markdown(&text).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => link_target(page, &dest_url),
        _ => None,
    });
    Ok(linked.collect())
}

fn read_document(name: &str) -> io::Result<String> {
    let path = format!("{DOCS_DIR}/{name}.md");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).map_err(|cause| io::Error::other(format!("{path}: {cause}")))
}

fn parse_markdown(text: &str) -> impl Iterator<Item = Event<'_>> {
    Parser::new_ext(text, Options::ENABLE_TABLES)
}

/// Returns the name of the guide or reference page to which a link on `page` leads, or `None` for other links.
fn link_target(page: &str, link: &str) -> Option<String> {
    let path = link.split('#').next()?.strip_suffix(".md")?;
    let (folder, _) = page.split_once('/')?;
    let name = match path.strip_prefix("../") {
        Some(outside) => outside.to_owned(),
        None => format!("{folder}/{path}"),
    };
    let file = name.strip_prefix(GUIDES_DIR).or_else(|| name.strip_prefix(REFERENCE_DIR))?;
    let is_document = !file.contains('/');
    is_document.then_some(name)
}

/// Returns the target that a link has on a node, or `None` if the target only exists in the repository.
fn rewrite_link(page: &str, link: &str, names: &BTreeSet<String>) -> Option<String> {
    if link.starts_with('#') || link.contains("://") {
        return Some(link.to_owned());
    }
    let name = link_target(page, link)?;
    let (_, fragment) = link.split_once(".md")?;
    names.contains(&name).then(|| address(&name) + fragment)
}

/// Renders a Markdown document as an HTML page. Images, and links to documents outside `names`, are reduced to their
/// text.
fn render_page(name: &str, text: &str, names: &BTreeSet<String>) -> String {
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
                let target = rewrite_link(name, dest_url, names);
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
