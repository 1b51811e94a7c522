//! The text form of a story, which does not depend on how stories are drawn: a header and one step per line, as JSON.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use super::{Conditions, NAMES, Name, Step, Story};

/// A story as a regression test. Lines that start with `#` are comments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredStory {
    pub story: Story,
    /// What shows that the story still gets to its situation. See [`crate::SimOutcome::has_reached`].
    pub reaches: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    seed: u64,
    nodes: usize,
    #[serde(default)]
    conditions: Conditions,
    reaches: Vec<String>,
}

pub(super) fn name<'de, D: Deserializer<'de>>(from: D) -> Result<Name, D::Error> {
    let name = String::deserialize(from)?;
    let known = NAMES.into_iter().find(|known| *known == name);
    known.ok_or_else(|| D::Error::custom(format!("no story has a service {name}")))
}

impl fmt::Display for StoredStory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Story { seed, nodes, conditions, .. } = self.story;
        let header = Header { seed, nodes, conditions, reaches: self.reaches.clone() };
        let steps = self.story.steps.iter().map(|step| serde_json::to_string(&(step.action, step.pause)));
        let mut lines = [serde_json::to_string(&header)].into_iter().chain(steps);
        lines.try_for_each(|line| writeln!(f, "{}", line.map_err(|_| fmt::Error)?))
    }
}

impl FromStr for StoredStory {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let Header { seed, nodes, conditions, reaches } =
            serde_json::from_str(lines.next().unwrap_or_default())?;
        let step = |line| serde_json::from_str(line).map(|(action, pause)| Step { action, pause });
        let steps = lines.map(step).collect::<Result<_, _>>()?;
        Ok(Self { story: Story { seed, nodes, conditions, steps }, reaches })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_story_is_read_as_it_was_printed() {
        for story in (0..100).map(Story::unattended) {
            let stored = StoredStory { story, reaches: vec!["NodeDown".to_owned()] };
            assert_eq!(format!("# A comment\n{stored}").parse::<StoredStory>().unwrap(), stored);
        }
    }
}
