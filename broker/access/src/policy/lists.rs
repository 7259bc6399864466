//! Variables whose value is a list, such as the groups in a token. A resource stands for one filter per element.
//!
//! [`ClientAttributes`] holds only text. So a list is stored joined, under a name that is not a valid variable.

use rollcall_util::template::{Segment, segments};

use super::ClientAttributes;

/// The maximum number of filters that one resource expands to. Each publish of the client is compared with them.
const MAX_FILTERS_PER_RESOURCE: usize = 1_024;
const LIST_PREFIX: &str = "List.";
/// No topic contains this character.
const ELEMENT_SEPARATOR: &str = "\0";

/// One element of each list in a resource, as pairs of variable and value.
pub(super) type ListCombination<'a> = Vec<(&'a str, &'a str)>;

/// Sets a variable to a list. An element without usable text, and an empty list, are read back as an empty value.
pub fn insert_list(attributes: &mut ClientAttributes, variable: &str, elements: impl Iterator<Item = Option<String>>) {
    let texts = elements.map(|element| element.filter(|text| !text.contains(ELEMENT_SEPARATOR)).unwrap_or_default());
    attributes.insert(format!("{LIST_PREFIX}{variable}"), texts.collect::<Vec<_>>().join(ELEMENT_SEPARATOR));
}

/// Returns every combination of the elements of the lists in `resource`, or `None` if there are too many. A resource
/// without lists has one combination, which is empty.
pub(super) fn list_combinations<'a>(
    resource: &'a str,
    sources: [&'a ClientAttributes; 3],
) -> Option<Vec<ListCombination<'a>>> {
    let mut combinations = vec![ListCombination::new()];
    for segment in segments(resource) {
        let Ok(Segment::Variable(variable)) = segment else { continue };
        let key = format!("{LIST_PREFIX}{variable}");
        let Some(list) = sources.into_iter().find_map(|attributes| attributes.get(&key)) else { continue };
        if combinations.iter().flatten().any(|(earlier, _)| *earlier == variable) {
            continue;
        }
        if combinations.len() * list.split(ELEMENT_SEPARATOR).count() > MAX_FILTERS_PER_RESOURCE {
            return None;
        }
        for partial in std::mem::take(&mut combinations) {
            for element in list.split(ELEMENT_SEPARATOR) {
                let mut combination = partial.clone();
                combination.push((variable, element));
                combinations.push(combination);
            }
        }
    }
    Some(combinations)
}
