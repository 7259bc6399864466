//! The value of `listeners.NAME.tenant`: the name of a tenant, which may be made from what a login has proved.

use rollcall_proto::tenant::{InvalidTenantName, Tenant};
use rollcall_util::template::{Segment, UnclosedVariable, segments};

/// The variable for the username. All others are attributes of the login.
pub const USERNAME_VARIABLE: &str = "Username";
const ATTRIBUTE_PREFIXES: [&str; 3] = ["Claim.", "Certificate.Subject.", "client.attributes."];

/// Why a template gives no tenant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TenantTemplateError {
    #[error(transparent)]
    Unclosed(#[from] UnclosedVariable),
    #[error("the login has proved no value for ${{{0}}}, or several")]
    MissingValue(String),
    #[error(
        "${{{0}}} is not one of ${{Username}}, ${{Claim.…}}, ${{Certificate.Subject.…}} and ${{client.attributes.…}}, which a login proves"
    )]
    UnknownVariable(String),
    #[error(transparent)]
    InvalidName(#[from] InvalidTenantName),
}

/// Replaces each variable with its value.
///
/// # Errors
/// If a variable is unknown or has no value, or if the result is no valid name.
pub fn expand(template: &str, value_of: impl Fn(&str) -> Option<String>) -> Result<Tenant, TenantTemplateError> {
    let mut name = String::new();
    for segment in segments(template) {
        match segment? {
            Segment::Literal(text) => name.push_str(text),
            Segment::Variable(variable) if !is_known(variable) => {
                return Err(TenantTemplateError::UnknownVariable(variable.to_owned()));
            }
            Segment::Variable(variable) => {
                let value = value_of(variable).filter(|value| !value.is_empty());
                name.push_str(&value.ok_or_else(|| TenantTemplateError::MissingValue(variable.to_owned()))?);
            }
        }
    }
    Ok(Tenant::parse(&name)?)
}

fn is_known(variable: &str) -> bool {
    variable == USERNAME_VARIABLE || ATTRIBUTE_PREFIXES.iter().any(|prefix| variable.starts_with(prefix))
}
