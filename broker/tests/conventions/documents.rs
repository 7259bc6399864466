//! Checks that the documentation is accurate: links resolve, commands and routes exist, and configuration examples
//! load.

use std::path::{Path, PathBuf};

use rollcall_config::{ConfigSources, EffectiveConfig};
use rollcall_state::roster::level::MIN_LEVEL;
use rollcall_testkit::binary::{all_files, read_source, rust_files, workspace_root};

/// Third-party programs and shell built-ins that documents may use.
const KNOWN_PROGRAMS: &[&str] = &[
    ".",
    "age-keygen",
    "apt",
    "base64",
    "cancel_backup_jobs",
    "cat",
    "cd",
    "check_chart",
    "cp",
    "delete_claims",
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
    "mkdir",
    "mosquitto_pub",
    "mosquitto_sub",
    "node",
    "npx",
    "od",
    "openssl",
    "pipx",
    "printf",
    "pvresize",
    "resize2fs",
    "restore_nodes",
    "rm",
    "roll_back",
    "sed",
    "sleep",
    "start_nodes",
    "stop_nodes",
    "systemctl",
    "tr",
    "while",
    "xfs_growfs",
    "xxd",
];

/// Returns the paths of the Markdown documents to check, relative to the workspace.
fn document_paths() -> Vec<PathBuf> {
    let mut documents: Vec<PathBuf> =
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "helm/rollcall/README.md"]
            .map(Into::into)
            .into();
    for dir in ["docs", "docs/concepts", "docs/design", "docs/guides", "docs/reference", "docs/tutorials"] {
        let others = std::fs::read_dir(workspace_root().join(dir)).expect("failed to list documents");
        let others = others.map(|item| Path::new(dir).join(item.expect("failed to read directory entry").file_name()));
        documents.extend(others.filter(|path| path.extension().is_some_and(|extension| extension == "md")));
    }
    documents
}

/// Returns the language and content of each fenced code block that names a language.
fn fenced_blocks(text: &str) -> Vec<(&str, &str)> {
    let fenced = text.split("\n```").skip(1).step_by(2);
    fenced.filter_map(|snippet| snippet.split_once('\n')).filter(|(language, _)| !language.is_empty()).collect()
}

/// Removes the bodies of here-documents, from `<<'END'` to a line `END`.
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

/// Splits shell text into commands, each as a list of words. Variables are not expanded.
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
            // Skip a command substitution that is part of a word.
            (None, '$') if rest.next_if_eq(&'(').is_some() => while rest.next().is_some_and(|c| c != ')') {},
            (None, ' ' | '\n' | '|' | ';' | '&' | '(' | ')' | '<' | '>') => {
                command.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                if c != ' ' {
                    commands.push(std::mem::take(&mut command));
                }
                // Skip the file name of a redirection.
                if matches!(c, '<' | '>') {
                    let mut is_quoted = false;
                    while let Some(c) = rest.next_if(|c| *c != '\n' && (is_quoted || *c != ')')) {
                        is_quoted ^= c == '"';
                    }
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
    let text = "A=1 rollcall x --set \\\n  'a b' # more\n(cd proto && code=$(rollcall code) )\necho hi | rollcall y > \"$(a).b\"\n\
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

/// Returns an error message if `path` does not exist in the workspace.
fn missing_path_error(path: impl AsRef<Path>) -> Option<String> {
    // `cargo xtask` makes a venv only in the suite that needs it.
    let checked: std::path::PathBuf = path.as_ref().iter().take_while(|part| *part != ".venv").collect();
    (!workspace_root().join(checked).exists()).then(|| format!("there is no {}", path.as_ref().display()))
}

/// Returns why a command could not be run, or `None` if it is valid.
fn command_error(command: &[String]) -> Option<String> {
    let value_of = |flag: &str| command.iter().skip_while(|word| *word != flag).nth(1);
    let trailing_arguments = || command.iter().skip_while(|word| *word != "--").skip(1).cloned();
    let rollcall_error = |words: &mut dyn Iterator<Item = String>| {
        rollcall::cli::usage_error(&std::iter::once("rollcall".to_owned()).chain(words).collect::<Vec<_>>())
    };
    let chaos_error = |part: Option<String>| missing_path_error(format!("chaos/src/{}.rs", part.unwrap_or_default()));
    let program = command[0].as_str();
    match (program, command.get(1).map(String::as_str)) {
        ("rollcall" | "target/release/rollcall", _) => rollcall_error(&mut command.iter().skip(1).cloned()),
        // A function in helm/recovery.sh: the number of a node comes before the command.
        ("on_volume", _) => rollcall_error(&mut command.iter().skip(2).cloned()),
        ("target/release/rollcall-chaos" | "target/debug/rollcall-chaos", _) => chaos_error(command.get(1).cloned()),
        ("cargo", Some("run")) => match (value_of("-p").map(String::as_str), value_of("--bin")) {
            (Some("rollcall-chaos"), _) => chaos_error(trailing_arguments().next()),
            (Some("rollcall-tools"), None) => {
                let tool = trailing_arguments().next().unwrap_or_default().replace('-', "_");
                missing_path_error(format!("tests/tools/src/{tool}.rs"))
            }
            (None, None) => rollcall_error(&mut trailing_arguments()),
            other => Some(format!("{other:?}")),
        },
        ("cargo", Some("bench")) => {
            value_of("--bench").and_then(|bench| missing_path_error(format!("cluster/benches/{bench}.rs")))
        }
        ("cargo", _) => None,
        ("python3", Some(script)) => missing_path_error(script),
        ("curl", _) => {
            let route = command.iter().find_map(|word| word.split_once("://")?.1.split_once('/')).map(|(_, path)| path);
            let route = format!("/{}", route.unwrap_or_default().split('?').next().unwrap_or_default());
            // Listeners with the `tencent` dialect accept messages there.
            (!is_route(&route) && !route.starts_with("/topics/")).then(|| format!("{route} is not served"))
        }
        _ if program.contains('/') => missing_path_error(program),
        _ => (!KNOWN_PROGRAMS.contains(&program)).then(|| "unknown program".to_owned()),
    }
}

fn is_route(path: &str) -> bool {
    let matches_path = |known: &String| {
        let known: Vec<&str> = known.split('/').collect();
        let path: Vec<&str> = path.split('/').collect();
        known.len() == path.len()
            && known.iter().zip(&path).all(|(known, part)| known.starts_with('{') || known == part)
    };
    rollcall::server::api_paths().iter().any(matches_path)
}

/// Returns the `rollcall` commands in inline code, such as `rollcall ctl nodes`, except those abbreviated with `…`.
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
        let scripts = fenced_blocks(&text)
            .into_iter()
            .filter(|(language, _)| *language == "sh")
            .map(|(_, lines)| lines.to_owned());
        for command in scripts.chain(inline_commands(&text)).flat_map(|lines| parse_commands(&lines)) {
            seen += 1;
            if let Some(reason) = command_error(&command) {
                errors.push(format!("{}: {}: {reason}", document.display(), command.join(" ")));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(seen > 80, "only {seen} commands found");
}

/// Returns the source files that a text names in inline code, as full paths or path suffixes.
fn source_file_names(text: &str) -> impl Iterator<Item = &str> {
    let quoted = text.split('`').skip(1).step_by(2);
    quoted.filter(|name| {
        [".rs", ".ts", ".tsx", ".c", ".proto"].iter().any(|ending| name.ends_with(ending)) && !name.contains(' ')
    })
}

#[test]
fn every_source_file_named_in_documents_exists() {
    let files = all_files();
    let mut seen = 0;
    for document in document_paths() {
        for name in source_file_names(&read_source(&document)) {
            let is_present = files.iter().any(|file| file.ends_with(name));
            assert!(is_present, "{}: there is no {name}", document.display());
            seen += 1;
        }
    }
    assert!(seen > 60, "only {seen} files found");
}

#[test]
fn every_documented_configuration_is_accepted() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let mut seen = 0;
    for document in document_paths() {
        for (language, text) in fenced_blocks(&read_source(&document)) {
            match language {
                "toml" => {
                    let file = dir.path().join("rollcall.toml");
                    std::fs::write(&file, text).expect("failed to write file");
                    let loaded = EffectiveConfig::load(&ConfigSources { file: Some(file), ..ConfigSources::default() });
                    assert!(loaded.is_ok(), "{}: {}", document.display(), loaded.expect_err("loading failed"));
                    seen += 1;
                }
                "json" => drop(serde_json::from_str::<serde_json::Value>(text).expect("invalid JSON")),
                _ => {}
            }
        }
    }
    assert!(seen >= 2, "only {seen} configurations found");
}

/// Returns the anchor by which links refer to a heading.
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
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                document.clone()
            } else {
                document.parent().expect("document has a parent directory").join(file)
            };
            assert!(workspace_root().join(&target).exists(), "{}: {link} is a broken link", document.display());
            let headings = if anchor.is_empty() { String::new() } else { read_source(&target) };
            let is_present = headings.lines().any(|line| line.starts_with('#') && heading_anchor(line) == anchor);
            assert!(anchor.is_empty() || is_present, "{}: {link} has no such heading", document.display());
            seen += 1;
        }
    }
    assert!(seen > 30, "only {seen} links found");
}

/// Only the frozen replay in `cluster/state` may know the levels at which no node serves any more.
#[test]
fn no_other_file_names_a_level_of_an_earlier_release() {
    let schemas = std::fs::read_dir(workspace_root().join("cluster/schema/proto")).expect("failed to list schemas");
    let schemas = schemas.map(|entry| entry.expect("failed to read directory entry").path());
    let sources = rust_files().into_iter().filter(|path| !path.starts_with("cluster/state"));
    for path in sources.chain(schemas).chain(document_paths()) {
        let text = read_source(&path).to_lowercase();
        for rest in text.split("feature level ").skip(1) {
            let level = rest.split(|character: char| !character.is_ascii_digit()).next().and_then(|n| n.parse().ok());
            assert!(level.is_none_or(|level: u32| level >= MIN_LEVEL), "{} names level {level:?}", path.display());
        }
    }
}
