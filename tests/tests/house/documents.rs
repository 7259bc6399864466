//! What documents say is so: links lead somewhere, commands and routes are there, configuration is taken.

use std::path::{Path, PathBuf};

use rollcall_config::{EffectiveConfig, ConfigSources};
use rollcall_tests::binary::{matching_files, read_source, workspace_root};

/// Other people's programs, and what every shell has.
const KNOWN_PROGRAMS: &[&str] = &[
    ".",
    "apt",
    "base64",
    "cat",
    "cd",
    "cp",
    "df",
    "do",
    "docker",
    "done",
    "dpkg",
    "echo",
    "export",
    "findmnt",
    "for",
    "git",
    "grep",
    "growpart",
    "helm",
    "journalctl",
    "kubectl",
    "lvextend",
    "mosquitto_pub",
    "mosquitto_sub",
    "openssl",
    "printf",
    "pvresize",
    "resize2fs",
    "rm",
    "sleep",
    "start_nodes",
    "stop_nodes",
    "systemctl",
    "while",
    "xfs_growfs",
    "xxd",
];

/// All that people read, except what is generated from a table and has no commands.
fn document_paths() -> Vec<PathBuf> {
    let mut documents: Vec<PathBuf> =
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "helm/rollcall/README.md"]
            .map(Into::into)
            .into();
    for dir in ["docs", "docs/design"] {
        let others = std::fs::read_dir(workspace_root().join(dir)).expect("the documents");
        let others = others.map(|item| Path::new(dir).join(item.expect("one of them").file_name()));
        documents.extend(others.filter(|path| path.extension().is_some_and(|extension| extension == "md")));
    }
    documents
}

/// What stands between fences, with its language.
fn fenced_blocks(text: &str) -> Vec<(&str, &str)> {
    let fenced = text.split("\n```").skip(1).step_by(2);
    fenced.filter_map(|snippet| snippet.split_once('\n')).filter(|(language, _)| !language.is_empty()).collect()
}

/// Without what a command is given to read, from `<<'END'` to a line `END`.
fn strip_heredocs(text: &str) -> String {
    let mut end = None;
    let mut commands = String::new();
    for line in text.lines() {
        match end {
            Some(word) if line == word => end = None,
            Some(_) => {}
            None => {
                end = line.split_once("<<'").and_then(|(_, rest)| rest.split_once('\'')).map(|(word, _)| word);
                commands.extend([line, "\n"]);
            }
        }
    }
    commands
}

/// The commands in some lines for a shell, each as its words. What is a variable stays as it is.
fn parse_commands(text: &str) -> Vec<Vec<String>> {
    let text = strip_heredocs(&text.replace("\\\n", " "));
    let mut commands = Vec::new();
    let mut command = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => word.push(c),
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') if word.is_empty() => while rest.next_if(|c| *c != '\n').is_some() {},
            (None, '$') if word.ends_with('=') && rest.next_if_eq(&'(').is_some() => {
                word.clear();
                commands.push(std::mem::take(&mut command));
            }
            // A part of a word: whatever it comes to.
            (None, '$') if rest.next_if_eq(&'(').is_some() => while rest.next().is_some_and(|c| c != ')') {},
            (None, ' ' | '\n' | '|' | ';' | '&' | '(' | ')' | '<' | '>') => {
                command.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                if c != ' ' {
                    commands.push(std::mem::take(&mut command));
                }
                // The file that it goes to, or comes from.
                if matches!(c, '<' | '>') {
                    while rest.next_if(|c| !matches!(c, '\n' | ')')).is_some() {}
                }
            }
            (None, _) => word.push(c),
        }
    }
    command.extend((!word.is_empty()).then_some(word));
    commands.push(command);
    let is_setting = |word: &String| {
        word.split_once('=').is_some_and(|(name, _)| name.chars().all(|c| c.is_ascii_uppercase() || c == '_'))
    };
    for command in &mut commands {
        if command.first().is_some_and(is_setting) {
            command.remove(0);
        }
    }
    commands.retain(|command| !command.is_empty());
    commands
}

#[test]
fn shell_text_is_split_into_commands() {
    let text = "A=1 rollcall x --set \\\n  'a b' # more\n(cd proto && code=$(rollcall code) )\necho hi | rollcall y > file\n\
                cat >>file <<'END'\nkey = 1\nEND\n";
    let expected = [
        &["rollcall", "x", "--set", "a b"][..],
        &["cd", "proto"],
        &["rollcall", "code"],
        &["echo", "hi"],
        &["rollcall", "y"],
        &["cat"],
    ];
    assert_eq!(parse_commands(text), expected);
}

fn missing_path_error(path: impl AsRef<Path>) -> Option<String> {
    // `cargo xtask` makes a venv only in the suite that needs it.
    let checked: std::path::PathBuf = path.as_ref().iter().take_while(|part| *part != ".venv").collect();
    (!workspace_root().join(checked).exists()).then(|| format!("there is no {}", path.as_ref().display()))
}

/// What is wrong with a command; `None`: it could be run.
fn command_error(command: &[String]) -> Option<String> {
    let after = |flag: &str| command.iter().skip_while(|word| *word != flag).nth(1);
    let behind = || command.iter().skip_while(|word| *word != "--").skip(1).cloned();
    let ours = |words: &mut dyn Iterator<Item = String>| {
        rollcall_cli::usage_error(&std::iter::once("rollcall".to_owned()).chain(words).collect::<Vec<_>>())
    };
    let chaos = |part: Option<String>| missing_path_error(format!("chaos/src/{}.rs", part.unwrap_or_default()));
    let program = command[0].as_str();
    match (program, command.get(1).map(String::as_str)) {
        ("rollcall" | "target/release/rollcall", _) => ours(&mut command.iter().skip(1).cloned()),
        // A function in helm/recovery.sh: the number of a node comes before the command.
        ("on_volume", _) => ours(&mut command.iter().skip(2).cloned()),
        ("target/release/rollcall-chaos" | "target/debug/rollcall-chaos", _) => chaos(command.get(1).cloned()),
        ("cargo", Some("run")) => match (after("-p").map(String::as_str), after("--bin")) {
            (Some("rollcall-chaos"), _) => chaos(behind().next()),
            (Some("rollcall-tests"), Some(bin)) => {
                let file = missing_path_error(format!("tests/src/bin/{bin}.rs"));
                file.and_then(|_| missing_path_error(format!("tests/src/bin/{bin}/main.rs")))
            }
            (None, None) => ours(&mut behind()),
            other => Some(format!("{other:?}")),
        },
        ("cargo", Some("bench")) => after("--bench").and_then(|bench| missing_path_error(format!("cluster/benches/{bench}.rs"))),
        ("cargo", _) => None,
        ("python3", Some(script)) => missing_path_error(script),
        ("curl", _) => {
            let route = command.iter().find_map(|word| word.split_once("://")?.1.split_once('/')).map(|(_, path)| path);
            let route = format!("/{}", route.unwrap_or_default().split('?').next().unwrap_or_default());
            // Listeners of the dialect `tencent` take messages there.
            (!is_route(&route) && !route.starts_with("/topics/")).then(|| format!("{route} is not served"))
        }
        _ if program.contains('/') => missing_path_error(program),
        _ => (!KNOWN_PROGRAMS.contains(&program)).then(|| "nobody knows this program".to_owned()),
    }
}

fn is_route(path: &str) -> bool {
    let fits = |known: &String| {
        let known: Vec<&str> = known.split('/').collect();
        let path: Vec<&str> = path.split('/').collect();
        known.len() == path.len()
            && known.iter().zip(&path).all(|(known, part)| known.starts_with('{') || known == part)
    };
    rollcall_server::api_paths().iter().any(fits)
}

/// Between backticks in a sentence, as `rollcall ctl nodes`; what is left out there is not judged.
fn inline_commands(text: &str) -> Vec<String> {
    let prose: String = text.split("\n```").step_by(2).collect();
    let quoted = prose.split('`').skip(1).step_by(2).map(|code| code.split_whitespace().collect::<Vec<_>>().join(" "));
    quoted.filter(|code| code.starts_with("rollcall ") && !code.contains('…')).collect()
}

#[test]
fn every_documented_command_is_valid() {
    let mut errors = Vec::new();
    let mut seen = 0;
    for document in document_paths() {
        let text = read_source(&document);
        let scripts =
            fenced_blocks(&text).into_iter().filter(|(language, _)| *language == "sh").map(|(_, lines)| lines.to_owned());
        for command in scripts.chain(inline_commands(&text)).flat_map(|lines| parse_commands(&lines)) {
            seen += 1;
            if let Some(reason) = command_error(&command) {
                errors.push(format!("{}: {}: {reason}", document.display(), command.join(" ")));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(seen > 80, "{seen} commands alone");
}

/// The files that a text names between backticks, whole or by the end of their path.
fn source_file_names(text: &str) -> impl Iterator<Item = &str> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter(|name| {
        [".rs", ".ts", ".tsx", ".c", ".proto"].iter().any(|ending| name.ends_with(ending)) && !name.contains(' ')
    })
}

#[test]
fn every_source_file_named_in_documents_exists() {
    let files = matching_files("*");
    let mut seen = 0;
    for document in document_paths() {
        for name in source_file_names(&read_source(&document)) {
            let is_there = files.iter().any(|file| file.ends_with(name));
            assert!(is_there, "{}: there is no {name}", document.display());
            seen += 1;
        }
    }
    assert!(seen > 60, "{seen} files alone");
}

#[test]
fn every_documented_configuration_is_accepted() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut seen = 0;
    for document in document_paths() {
        for (language, text) in fenced_blocks(&read_source(&document)) {
            match language {
                "toml" => {
                    let file = dir.path().join("rollcall.toml");
                    std::fs::write(&file, text).expect("it is written");
                    let taken = EffectiveConfig::load(&ConfigSources { file: Some(file), ..ConfigSources::default() });
                    assert!(taken.is_ok(), "{}: {}", document.display(), taken.expect_err("it is refused"));
                    seen += 1;
                }
                "json" => drop(serde_json::from_str::<serde_json::Value>(text).expect("JSON")),
                _ => {}
            }
        }
    }
    assert!(seen >= 2, "{seen} alone");
}

/// As a heading is named in links.
fn heading_anchor(heading: &str) -> String {
    let plain = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = plain.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[test]
fn every_link_in_documents_resolves() {
    let mut seen = 0;
    for document in &document_paths() {
        let text = read_source(document);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") || link.contains(' ') {
                continue;
            }
            let (file, place) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { document.clone() } else { document.parent().expect("a folder").join(file) };
            assert!(workspace_root().join(&target).exists(), "{}: {link} leads nowhere", document.display());
            let headings = if place.is_empty() { String::new() } else { read_source(&target) };
            let is_there = headings.lines().any(|line| line.starts_with('#') && heading_anchor(line) == place);
            assert!(place.is_empty() || is_there, "{}: {link} has no such heading", document.display());
            seen += 1;
        }
    }
    assert!(seen > 30, "{seen} links alone");
}
