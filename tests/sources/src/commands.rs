//! Finds the command lines that documents and examples show.

use crate::{
    markdown::{documents, parts},
    sources,
};

/// A command line in a document, or in the comments of an example.
#[derive(Debug)]
pub struct ShownCommand {
    /// The path of the file, and the line if it is known.
    pub place: String,
    pub words: Vec<String>,
    /// Whether it is a complete command with all required arguments, rather than a mention in a sentence.
    pub is_complete: bool,
}

impl ShownCommand {
    /// Returns the words with `--help` at the end, so that a program checks only its commands and flags.
    pub fn with_help(&self) -> impl Iterator<Item = String> {
        // `...` stands for omitted arguments.
        self.words.iter().filter(|word| *word != "...").cloned().chain(["--help".to_owned()])
    }

    /// Describes the command and the first line of the error with which its program rejects it.
    #[must_use]
    pub fn refused_with(&self, error: &str) -> String {
        format!("{}: {}: {}", self.place, self.words.join(" "), error.lines().next().unwrap_or_default())
    }
}

/// Returns every command line that runs this program.
#[must_use]
pub fn of_program(program: &str) -> Vec<ShownCommand> {
    let mut found = Vec::new();
    let mut add = |place: String, text: &str, is_complete: bool| {
        let own =
            commands(text).into_iter().filter(|words| words.first().is_some_and(|word| word == program));
        found.extend(own.map(|words| ShownCommand { place: place.clone(), words, is_complete }));
    };
    for file in documents() {
        let (blocks, prose) = parts(&file.text);
        for block in blocks.iter().filter(|block| block.language == "sh") {
            add(format!("{}:{}", file.path, block.line), &block.text, true);
        }
        for (number, line) in prose {
            let spans = line.split('`').skip(1).step_by(2);
            for span in spans.filter(|span| span.starts_with("skein")) {
                add(format!("{}:{number}", file.path), span, false);
            }
        }
    }
    for file in sources().iter().filter(|file| file.path.starts_with("examples/")) {
        let comments = file.text.lines().filter_map(|line| line.strip_prefix("#   "));
        add(file.path.clone(), &comments.collect::<Vec<_>>().join("\n"), true);
    }
    found
}

/// Returns the simple commands in a shell text, without comments and redirections.
fn commands(text: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for line in text.replace("\\\n", " ").lines() {
        // An operator in quotes is part of a word, so the text is split into words first.
        let spaced = line.replace("&&", " && ").replace("; ", " ; ");
        let words: Vec<String> = shlex::Shlex::new(&spaced).collect();
        for command in words.split(|word| ["|", "&&", ";", "&"].contains(&word.as_str())) {
            let is_redirection = |word: &String| word.starts_with(['>', '<']);
            let command = command.iter().take_while(|word| !is_redirection(word));
            found.push(command.skip_while(|word| is_assignment(word)).cloned().collect::<Vec<_>>());
        }
    }
    found
}

/// Returns whether the word is an assignment before a command, such as `TAG=v2`.
fn is_assignment(word: &str) -> bool {
    let name = word.split_once('=').map_or("", |(name, _)| name);
    !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
}
