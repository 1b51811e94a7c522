//! Handles bind mounts with relative paths, which refer to the user's computer rather than to a node.
//!
//! With `x-skein.send_files`, a read-only file is rewritten to a config before the services are read. Every other such
//! mount causes a warning.
//!
//! Invariant: a PEM private key is never sent, because configs are not encrypted.

use std::{collections::BTreeMap, io};

use crate::{
    diagnostic::DiagnosticReport,
    field::Field,
    input::paths,
    names::version,
    service::environment::FileContext,
    yaml::{YamlEntry, YamlNode, YamlValue},
};

const NOT_SENT: &str = "a relative path refers to this computer, but is mounted from the node, where the same absolute \
    path must exist";
const PRIVATE_KEY: &[u8] = b"PRIVATE KEY-----";

struct RelativeMount<'a> {
    source: &'a str,
    target: &'a str,
    read_only: bool,
}

impl<'a> RelativeMount<'a> {
    fn of(node: &'a YamlNode) -> Option<Self> {
        if let Some(text) = node.as_str() {
            let mut parts = text.splitn(3, ':');
            let (source, target) = (parts.next()?, parts.next()?);
            let read_only = parts.flat_map(|options| options.split(',')).any(|option| option == "ro");
            return source.starts_with('.').then_some(Self { source, target, read_only });
        }
        let text = |key| node.get(key)?.as_str();
        let source =
            text("source").filter(|source| text("type") == Some("bind") && paths::is_relative(source))?;
        Some(Self { source, target: text("target")?, read_only: node.flag("read_only") == Some(true) })
    }

    /// A short name that differs between files, even if they have the same base name.
    fn config_key(&self) -> String {
        let name = self.source.rsplit('/').next().unwrap_or_default();
        let name: String = name.chars().filter(|c| c.is_ascii_alphanumeric() || "._".contains(*c)).collect();
        format!("{name:.10}_{}", version(self.source.as_bytes(), &BTreeMap::new()))
    }

    /// Returns the permissions of the config, or `None` if the file is not sent.
    fn check(
        &self,
        field: &Field<'_>,
        files: &FileContext<'_>,
        report: &mut DiagnosticReport,
    ) -> Option<&'static str> {
        let source = self.source;
        let kept = format!("{NOT_SENT}: send_files sends only individual files that are mounted with :ro");
        match self.read_only.then(|| (files.read)(&files.resolve(source))) {
            Some(Ok(content)) if content.windows(PRIVATE_KEY.len()).any(|part| part == PRIVATE_KEY) => {
                field.error(
                    report,
                    format!("{source} contains a private key: declare it under secrets instead"),
                );
            }
            Some(Ok(content)) if is_program(&content) => {
                return Some("0555");
            }
            Some(Ok(_)) => return Some("0444"),
            Some(Err(error)) if error.kind() != io::ErrorKind::IsADirectory => {
                field.error(report, format!("failed to read {source}: {error}"));
            }
            Some(Err(_)) | None => field.warn(report, kept),
        }
        None
    }
}

fn is_program(content: &[u8]) -> bool {
    content.starts_with(b"#!") || content.starts_with(b"\x7fELF")
}

/// Sets the `mode` of the configs that are scripts or binaries, because Docker Compose mounts the file itself.
pub fn keep_scripts_executable(root: &mut YamlNode, files: &FileContext<'_>) {
    let is_script = |entry: &&YamlEntry| {
        let file = entry.value.get("file").and_then(YamlNode::as_str);
        file.is_some_and(|file| (files.read)(&files.resolve(file)).is_ok_and(|content| is_program(&content)))
    };
    let declared = root.get("configs").into_iter().flat_map(YamlNode::entries);
    let scripts: Vec<_> = declared.filter(is_script).map(|entry| entry.key.clone()).collect();
    for YamlEntry { value: service, .. } in root.objects_mut("services") {
        for item in service.items_mut("configs") {
            let source = item.get("source").unwrap_or(item).as_str();
            let Some(source) = scripts.iter().find(|key| Some(key.as_str()) == source) else { continue };
            let at = item.at;
            if item.as_str().is_some() {
                *item = YamlNode::map(at, [("source", YamlNode::string(at, source))]);
            }
            if item.get("mode").is_none() {
                item.get_or_insert("mode", YamlNode::string(at, "0555").value);
            }
        }
    }
}

pub fn send(root: &mut YamlNode, files: &FileContext<'_>, report: &mut DiagnosticReport) {
    let mut declared = BTreeMap::new();
    for YamlEntry { key, value: service, .. } in root.objects_mut("services") {
        let setting = service.get("x-skein").and_then(|extension| extension.get("send_files"));
        let setting = setting.map(|node| node.field(format!("services.{key}.x-skein.send_files")));
        let sends = setting.filter(|field| !field.is_null()).and_then(|field| field.boolean(report));
        let Some(YamlNode { value: YamlValue::List(mounts), .. }) = service.get_mut("volumes") else {
            continue;
        };
        let mut configs = Vec::new();
        for (position, node) in std::mem::take(mounts).into_iter().enumerate() {
            let field = node.field(format!("services.{key}.volumes[{position}]"));
            match (RelativeMount::of(&node), sends) {
                (Some(mount), Some(true)) => {
                    if let Some(mode) = mount.check(&field, files, report) {
                        let (name, text) = (mount.config_key(), |text: &str| YamlNode::string(node.at, text));
                        let keys =
                            [("source", text(&name)), ("target", text(mount.target)), ("mode", text(mode))];
                        configs.push(YamlNode::map(node.at, keys));
                        declared.insert(name, YamlNode::map(node.at, [("file", text(mount.source))]));
                        continue;
                    }
                }
                (Some(_), None) => field.warn(
                    report,
                    format!(
                        "{NOT_SENT}: deploy with skein compose up, which sends the project's files, or set \
                         x-skein.send_files: true to send read-only files as configs"
                    ),
                ),
                (Some(_), Some(false)) | (None, _) => {}
            }
            mounts.push(node);
        }
        if !configs.is_empty()
            && let Some(YamlValue::List(items)) =
                service.get_or_insert("configs", YamlValue::List(Vec::new()))
        {
            items.extend(configs);
        }
    }
    if !declared.is_empty()
        && let Some(YamlValue::Map(entries)) = root.get_or_insert("configs", YamlValue::Map(Vec::new()))
    {
        entries.extend(declared.into_iter().map(|(key, value)| YamlEntry { key, key_at: value.at, value }));
    }
}
