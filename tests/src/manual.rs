//! Reads the shell commands and settings of a page of the manual, so that a test runs them as they are written.
//!
//! Invariant: [`ManualPage::finish`] fails if a block of the page was not used. No step can be added to a page without a test.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};

use crate::machines::Machine;

/// The languages of blocks that a reader types or puts into a file.
const USED: [&str; 2] = ["sh", "toml"];

/// The blocks of a page, or of one of its sections.
#[derive(Debug)]
pub struct ManualPage {
    name: String,
    unused: Vec<ManualBlock>,
}

/// Shell commands, or lines of a settings file.
#[derive(Debug)]
pub struct ManualBlock {
    heading: String,
    pub text: String,
}

impl ManualPage {
    /// Reads `docs/<name>`.
    ///
    /// # Errors
    /// When there is no such page.
    pub fn open(name: &str) -> Result<Self> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Ok(Self { name: name.to_owned(), unused: blocks(&text) })
    }

    /// Reads the blocks under one heading of `docs/<name>`.
    ///
    /// # Errors
    /// When the page has no such blocks.
    pub fn section(name: &str, heading: &str) -> Result<Self> {
        let mut page = Self::open(name)?;
        page.unused.retain(|block| block.heading == heading);
        ensure!(!page.unused.is_empty(), "docs/{name} has no commands under {heading:?}");
        Ok(page)
    }

    /// Replaces a placeholder or an example value in all blocks that are used from now on.
    pub fn replace(&mut self, written: &str, meant: &str) {
        for block in &mut self.unused {
            block.text = block.text.replace(written, meant);
        }
    }

    /// Returns the next unused block under this heading.
    pub fn next(&mut self, heading: &str) -> Result<ManualBlock> {
        let next = self.unused.iter().position(|block| block.heading == heading);
        let next =
            next.with_context(|| format!("docs/{} has no more blocks under {heading:?}", self.name))?;
        Ok(self.unused.remove(next))
    }

    /// Runs the next block under this heading on a machine, and returns its output.
    pub async fn follow(&mut self, heading: &str, machine: &Machine) -> Result<String> {
        self.next(heading)?.run(machine).await.with_context(|| format!("docs/{}", self.name))
    }

    /// Checks that the test has used every block.
    pub fn finish(self) -> Result<()> {
        let Self { name, unused } = self;
        ensure!(unused.is_empty(), "docs/{name} has steps that this test does not follow: {unused:?}");
        Ok(())
    }
}

impl ManualBlock {
    /// Returns the block with a placeholder or an example value replaced.
    #[must_use]
    pub fn replace(&self, written: &str, meant: &str) -> Self {
        Self { heading: self.heading.clone(), text: self.text.replace(written, meant) }
    }

    /// Runs the commands on a machine, and returns their output. After `reboot`, it waits for the machine.
    pub async fn run(&self, machine: &Machine) -> Result<String> {
        let mut output = String::new();
        for command in commands(&self.text) {
            let result = match command.as_str() {
                "reboot" => machine.reboot().await.map(|()| String::new()),
                command => machine.run(command).await,
            };
            output += &result.with_context(|| self.heading.clone())?;
        }
        Ok(output)
    }
}

fn blocks(page: &str) -> Vec<ManualBlock> {
    let (mut heading, mut blocks, mut open) = (String::new(), Vec::new(), None::<(bool, usize, String)>);
    for line in page.lines() {
        let fence = line.trim_start().strip_prefix("```");
        match (&mut open, fence) {
            (None, Some(language)) => {
                let indentation = line.len() - line.trim_start().len();
                open = Some((USED.contains(&language), indentation, String::new()));
            }
            (Some((is_used, _, text)), Some(_)) => {
                if *is_used {
                    let text = std::mem::take(text);
                    blocks.push(ManualBlock { heading: heading.clone(), text });
                }
                open = None;
            }
            (Some((_, indentation, text)), None) => {
                text.push_str(line.get(*indentation..).unwrap_or_default());
                text.push('\n');
            }
            (None, None) if line.starts_with("##") => {
                line.trim_start_matches('#').trim().clone_into(&mut heading);
            }
            (None, None) => {}
        }
    }
    blocks
}

/// Splits a block into commands. A command spans several lines if it has a trailing backslash or a heredoc (`<<'EOF'`).
fn commands(text: &str) -> Vec<String> {
    let (mut commands, mut command) = (Vec::new(), String::new());
    for line in text.lines() {
        command.push_str(line);
        let end = command.split_once("<<'").and_then(|(_, rest)| rest.split_once('\'')).map(|(end, _)| end);
        if line.ends_with('\\') || end.is_some_and(|end| line != end) {
            command.push('\n');
            continue;
        }
        let command = std::mem::take(&mut command);
        if !command.is_empty() && !command.starts_with('#') {
            commands.push(command);
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_blocks_in_lists_and_multiline_commands() {
        let page = "## Do\n1. First:\n\n   ```sh\n   a\n\n   # only this\n   b \\\n     c\n   ```\n```yaml\nx: 1\n```\n\
                    ### Then\n```sh\ncat > f <<'END'\nd\nEND\ne\n```\n";
        let found: Vec<_> =
            blocks(page).into_iter().map(|block| (block.heading, commands(&block.text))).collect();
        let expected = [
            ("Do".to_owned(), vec!["a".to_owned(), "b \\\n  c".to_owned()]),
            ("Then".to_owned(), vec!["cat > f <<'END'\nd\nEND".to_owned(), "e".to_owned()]),
        ];
        assert_eq!(found, expected);
    }
}
