//! Maps fields of the spec back to the keys of the Compose file that set them.
//!
//! The cluster reports errors about `spec.container.mounts[1].target`, but the author wrote `services.web.volumes[1]`.
//! This mapping works for the errors of any validator.

use super::SourcePosition;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldOrigin {
    pub path: String,
    pub at: SourcePosition,
}

/// The origins of the fields of one service, by protobuf path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldOrigins(Vec<(String, FieldOrigin)>);

impl FieldOrigins {
    pub fn add(&mut self, field: impl Into<String>, path: &str, at: SourcePosition) {
        self.0.push((field.into(), FieldOrigin { path: path.to_owned(), at }));
    }

    pub fn iter(&self) -> impl Iterator<Item = &(String, FieldOrigin)> {
        self.0.iter()
    }

    /// Returns the origin of the field, or of its closest enclosing field.
    pub fn find(&self, field: &str) -> Option<&FieldOrigin> {
        self.0
            .iter()
            .filter(|(known, _)| {
                field
                    .strip_prefix(known.as_str())
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
            })
            .max_by_key(|(known, _)| known.len())
            .map(|(_, origin)| origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn falls_back_to_the_closest_enclosing_field() {
        let at = SourcePosition::start_of(0);
        let mut origins = FieldOrigins::default();
        origins.add("spec", "services.web", at);
        origins.add("spec.ports[1]", "services.web.ports[0]", at);
        origins.add("spec.container.image", "services.web.image", at);
        for (field, path) in [
            ("spec.container.image", "services.web.image"),
            ("spec.container.image_x", "services.web"),
            ("spec.ports[1].published_port", "services.web.ports[0]"),
            ("spec.ports[10].published_port", "services.web"),
            ("spec.name", "services.web"),
        ] {
            assert_eq!(origins.find(field).map(|origin| origin.path.as_str()), Some(path), "{field}");
        }
        assert_eq!(origins.find("other"), None);
    }
}
