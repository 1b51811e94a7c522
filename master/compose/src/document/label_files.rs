//! Moves the content of each `label_file` into `labels`, so that a printed or exported stack does not need the file.

use crate::{
    diagnostic::DiagnosticReport,
    service::environment::{self, FileContext},
    yaml::{YamlEntry, YamlNode, YamlValue},
};

/// The files have the syntax of `.env`. A later file overrides an earlier one, and `labels` overrides all.
pub fn inline(root: &mut YamlNode, files: &FileContext<'_>, report: &mut DiagnosticReport) {
    for YamlEntry { key, value: service, .. } in root.objects_mut("services") {
        let Some(paths) = service.take("label_file") else { continue };
        let (field, at) = (paths.field(format!("services.{key}.label_file")), paths.at);
        let items = if field.is_null() { Vec::new() } else { field.one_or_more() };
        let mut labels = report.defer(&format!("services.{key}"), |report| {
            environment::of_project(&items, &[], files, report).values
        });
        if let Some(own) = service.take("labels") {
            labels.extend(own.field(format!("services.{key}.labels")).labels(report));
        }
        let entries = labels.into_iter().map(|(key, text)| YamlEntry {
            key,
            key_at: at,
            value: YamlNode::string(at, text),
        });
        service.get_or_insert("labels", YamlValue::Map(entries.collect()));
    }
}
