//! Which rules of a version of EMQX match the topics that begin with `$`.
//!
//! The sources are `match_words` in `emqx_topic.erl`, and `compile` in `emqx_authz_rule.erl`, at the tag of each version.

use std::ops::Range;

use rollcall_access::emqx::WildcardScope;

type Version = [u32; 3];

const FIRST_VERSION_WITH_STANDARD_WILDCARDS: Version = [5, 8, 2];
/// These versions turn the topics `all` of a rule into `#`, although that no longer matches all topics.
const VERSIONS_WITH_NARROW_ALL: [Range<Version>; 3] =
    [[5, 8, 2]..[5, 8, 9], [5, 9, 0]..[5, 9, 2], [5, 10, 0]..[5, 10, 1]];

/// What the ways of writing "any topic" in a rule match.
#[derive(Debug, Clone, Copy)]
pub struct RuleWildcards {
    /// A filter that begins with `#` or `+`.
    pub filter: WildcardScope,
    /// The topics `all`, and a rule without topics such as `{allow, all}`.
    pub all: WildcardScope,
}

impl RuleWildcards {
    /// Returns the meanings in a version such as `5.8.6` or `5.9.0-rc.1`.
    pub fn of_version(text: &str) -> Self {
        let mut numbers = text.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
        let version: Version = std::array::from_fn(|_| numbers.next().unwrap_or(0));
        let scope = |is_narrow| if is_narrow { WildcardScope::WithoutDollarTopics } else { WildcardScope::AllTopics };
        RuleWildcards {
            filter: scope(version >= FIRST_VERSION_WITH_STANDARD_WILDCARDS),
            all: scope(VERSIONS_WITH_NARROW_ALL.iter().any(|versions| versions.contains(&version))),
        }
    }
}
