//! [`Tags`] are the labels that an operator gives a member, as a small map from names to values.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::hashing::rendezvous::Weight;

/// The name of the tag that holds a member's zone. A store places the replicas of a key in different
/// zones.
pub const ZONE: &str = "zone";

/// The maximum total size of a member's tag names and values, in bytes.
pub const MAX_TAGS: usize = 4096;

/// The tags of a member, which are empty by default. A process never changes its tags. Clones share the
/// map.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tags(Arc<BTreeMap<String, String>>);

impl Tags {
    /// Creates tags from a map of names to values.
    ///
    /// # Errors
    /// Fails if a name is empty or contains `=`, if a name or value contains control characters, or if
    /// the total size exceeds `MAX_TAGS` bytes.
    pub fn new(tags: BTreeMap<String, String>) -> Result<Tags, String> {
        for (name, value) in &tags {
            if name.is_empty() || name.contains('=') {
                return Err(format!(
                    "{name:?} is not a valid tag name: a name must not be empty or contain '='"
                ));
            }
            if name.chars().chain(value.chars()).any(char::is_control) {
                return Err(format!(
                    "the tag {name:?} must not contain control characters"
                ));
            }
        }
        let bytes: usize = tags
            .iter()
            .map(|(name, text)| name.len() + text.len())
            .sum();
        if bytes > MAX_TAGS {
            return Err(format!(
                "the tags have {bytes} bytes in total, but at most {MAX_TAGS} are accepted"
            ));
        }
        Ok(Tags(Arc::new(tags)))
    }

    /// Parses tags that are written as `NAME=VALUE`.
    ///
    /// # Errors
    /// Fails if a tag has no `=`, if a name is given twice, or for the same reasons as
    /// [`new`](Tags::new).
    pub fn parse(texts: &[String]) -> Result<Tags, String> {
        let mut tags = BTreeMap::new();
        for text in texts {
            let Some((name, value)) = text.split_once('=') else {
                return Err(format!("{text:?} is not a valid tag: write NAME=VALUE"));
            };
            if tags.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(format!("the tag {name:?} is given twice"));
            }
        }
        Tags::new(tags)
    }

    /// Returns the member's zone, or `None` if the zone tag is missing or empty.
    pub fn zone(&self) -> Option<&str> {
        let zone = self.get(ZONE).map(String::as_str);
        zone.filter(|zone| !zone.is_empty())
    }

    /// Returns the member's weight in [rendezvous hashing](crate::hashing::rendezvous), which is 1 without a tag
    /// `weight`.
    ///
    /// # Errors
    /// Fails if the tag is not a valid weight. Such a member counts with the default weight.
    pub fn weight(&self) -> Result<Weight, String> {
        self.get("weight")
            .map_or(Ok(Weight::default()), |text| text.parse())
    }
}

impl Deref for Tags {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &BTreeMap<String, String> {
        &self.0
    }
}

impl fmt::Display for Tags {
    /// Formats the tags as `NAME=VALUE, NAME=VALUE`. Writes nothing if there are no tags.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tags = self.iter().map(|(name, value)| format!("{name}={value}"));
        f.write_str(&tags.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &[&str]) -> Result<Tags, String> {
        let texts: Vec<String> = texts.iter().map(ToString::to_string).collect();
        Tags::parse(&texts)
    }

    #[test]
    fn tags_are_names_and_values_and_a_value_may_have_any_text_but_control_characters() {
        let tags = parse(&["zone=b1", "path=/a=b c", "empty=", "größe=<b>\""]).unwrap();
        assert_eq!(tags.zone(), Some("b1"));
        assert_eq!(
            (tags["path"].as_str(), tags["empty"].as_str()),
            ("/a=b c", "")
        );
        assert_eq!(parse(&["b=2", "a=1"]).unwrap().to_string(), "a=1, b=2");
        assert_eq!(parse(&[]).unwrap(), Tags::default());
        assert_eq!(parse(&["zone="]).unwrap().zone(), None);
    }

    #[test]
    fn bad_tags_are_refused_with_a_sentence() {
        let long = "x".repeat(MAX_TAGS - 1);
        assert!(parse(&[&format!("a={long}")]).is_ok());
        for (tags, part) in [
            (["zone"].as_slice(), "write NAME=VALUE"),
            (&["=b1"], "not a valid tag name"),
            (&["a\tb=1"], "control characters"),
            (&["a=\u{1b}[2J"], "control characters"),
            (&["a=1", "a=1"], "given twice"),
            (
                &[&format!("aa={long}")],
                "4097 bytes in total, but at most 4096",
            ),
            (&["a=1", &format!("b={long}")], "at most 4096"),
        ] {
            let why = parse(tags).unwrap_err();
            assert!(why.contains(part), "{why}");
        }
        assert!(Tags::new(BTreeMap::from([("a=b".into(), "c".into())])).is_err());
    }
}
