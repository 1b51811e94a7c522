//! Reads the shell commands and settings of a page of the manual, so that a test runs them as they are written.
//!
//! Invariant: [`ManualPage::finish`] fails if a block of the page was not used. No step can be added to a page without a test.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};

use super::Machine;

/// The languages of blocks that a reader types or puts into a file.
const USED: [&str; 2] = ["sh", "toml"];

/// The blocks of a page, or of one of its sections.
#[derive(Debug)]
pub struct ManualPage {
    name: String,
    unused: Vec<ManualBlock>,
}

/// Shell commands, or lines of a settings file.
#[derive(Debug, Clone)]
pub struct ManualBlock {
    heading: String,
    pub text: String,
    /// The `text` block that directly follows the commands, if there is one.
    pub shown_output: String,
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

    /// Writes each block to `directory/HEADING/NUMBER`, counting from 1, for a test that is a shell script.
    pub fn export(self, directory: &Path) -> Result<()> {
        for block in self.unused {
            let section = directory.join(block.heading);
            fs::create_dir_all(&section)?;
            let number = fs::read_dir(&section)?.count() + 1;
            fs::write(section.join(number.to_string()), block.text)?;
        }
        Ok(())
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
        Self { text: self.text.replace(written, meant), ..self.clone() }
    }

    /// Checks that each line of the shown output has the shape of a line in the actual output. A word with a digit,
    /// such as an ID, a time or a node, matches any other such word. `...` stands for omitted lines, or the rest of one.
    pub fn check_output(&self, actual: &str) -> Result<()> {
        for line in self.shown_output.lines().filter(|line| !["", "..."].contains(&line.trim())) {
            let is_printed = actual.lines().any(|printed| has_shape(printed, line));
            ensure!(is_printed, "{:?} shows {line:?}, but the output is:\n{actual}", self.heading);
        }
        Ok(())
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

fn has_shape(printed: &str, shown: &str) -> bool {
    let has_digit = |word: &str| word.contains(|c: char| c.is_ascii_digit());
    // A random ID can consist of letters only.
    let is_id = |word: &str| word.len() >= 8 && word.trim_end_matches(',').chars().all(char::is_alphanumeric);
    let mut printed = printed.split_whitespace();
    for shown in shown.split_whitespace() {
        if shown == "..." {
            return true;
        }
        let Some(word) = printed.next() else { return false };
        let is_variable =
            has_digit(shown) && (has_digit(word) || (is_id(shown) && word.len() == shown.len()));
        if word != shown && !is_variable {
            return false;
        }
    }
    printed.next().is_none()
}

fn blocks(page: &str) -> Vec<ManualBlock> {
    let (mut heading, mut blocks, mut open) =
        (String::new(), Vec::<ManualBlock>::new(), None::<(&str, usize, String)>);
    let mut follows_commands = false;
    for line in page.lines() {
        let fence = line.trim_start().strip_prefix("```");
        match (&mut open, fence) {
            (None, Some(language)) => {
                let indentation = line.len() - line.trim_start().len();
                open = Some((language, indentation, String::new()));
            }
            (Some((language, _, text)), Some(_)) => {
                let (text, is_used) = (std::mem::take(text), USED.contains(language));
                if is_used {
                    blocks.push(ManualBlock { heading: heading.clone(), text, shown_output: String::new() });
                } else if let Some(block) =
                    blocks.last_mut().filter(|_| follows_commands && *language == "text")
                {
                    block.shown_output = text;
                }
                follows_commands = is_used;
                open = None;
            }
            (Some((_, indentation, text)), None) => {
                text.push_str(line.get(*indentation..).unwrap_or_default());
                text.push('\n');
            }
            (None, None) if line.starts_with("##") => {
                line.trim_start_matches('#').trim().clone_into(&mut heading);
                follows_commands = false;
            }
            (None, None) => follows_commands &= line.is_empty(),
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

    #[test]
    fn shown_output_may_differ_only_in_numbers_spacing_and_omitted_lines() {
        let found = blocks(
            "```sh\nls\n```\n\n```text\nNAME  STATE\n...\nn1    ready 5s\n```\n```sh\nls\n```\nA file:\n```text\nx\n```\n",
        );
        assert!(found[0].check_output("NAME STATE\nn1 down 1s\nn22 ready 1m\n").is_ok());
        for wrong in ["", "NAME STATUS\nn1 ready 5s", "NAME STATE\nn1 down 5s", "NAME STATE\nn1 ready 5s ago"]
        {
            assert!(found[0].check_output(wrong).is_err(), "{wrong}");
        }
        assert_eq!(found[1].shown_output, "");
        assert!(has_shape("abcdefab down no heartbeat", "f20af93a down ..."));
        assert!(!has_shape("abcdefab ready", "f20af93a down ..."));
    }
}
