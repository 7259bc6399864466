//! Loads the bearer tokens of the admin API from the configuration and its token files.

use std::io;
use std::path::Path;

use rollcall_config::{ConfigError, ConfigErrors, HttpSection, SecretString};
use rollcall_util::text;

use super::role::Role;

/// Every request is compared with all tokens.
const MAX_TOKENS_PER_FILE: usize = 16;

pub(super) type RoleTokens = Vec<(Role, SecretString)>;

/// Why a token file cannot be used. No variant quotes the file.
#[derive(Debug, thiserror::Error)]
enum TokenFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("it must have 1 to {MAX_TOKENS_PER_FILE} tokens, one per line")]
    Count,
    #[error("line {0}: a token has only visible ASCII characters, and no spaces")]
    InvalidToken(usize),
    #[error("line {0}: another role has the same token")]
    SharedToken(usize),
}

pub(super) fn load_tokens(config: &HttpSection) -> Result<RoleTokens, ConfigErrors> {
    let roles = [Role::Admin, Role::Operator, Role::Viewer, Role::Metrics];
    let inline = [&config.token, &config.operator_token, &config.viewer_token, &config.metrics_token];
    let mut tokens = roles.into_iter().zip(inline).filter_map(|(role, token)| Some((role, token.clone()?))).collect();
    for (role, (key, path)) in roles.into_iter().zip(config.token_files()) {
        let Some(path) = path else { continue };
        add_tokens_of_file(&mut tokens, role, path).map_err(|error| {
            ConfigErrors(vec![ConfigError::File { key, path: path.clone(), reason: error.to_string() }])
        })?;
    }
    Ok(tokens)
}

fn add_tokens_of_file(tokens: &mut RoleTokens, role: Role, path: &Path) -> Result<(), TokenFileError> {
    let text = text::read(path)?;
    let numbered = (1..).zip(text.lines().map(str::trim));
    let lines: Vec<_> = numbered.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).collect();
    // Without any token, the API would be open to everybody.
    if !(1..=MAX_TOKENS_PER_FILE).contains(&lines.len()) {
        return Err(TokenFileError::Count);
    }
    for (number, line) in lines {
        if !line.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(TokenFileError::InvalidToken(number));
        }
        if tokens.iter().any(|(other, token)| *other != role && **token == *line) {
            return Err(TokenFileError::SharedToken(number));
        }
        tokens.push((role, line.into()));
    }
    Ok(())
}
