//! Generates `docs/reference/api.md` from the descriptors that masters serve through reflection.

use std::collections::BTreeMap;

use prost_reflect::{
    DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor, Value,
};
use skein_proto::v1::Access;
use skein_sources::{
    generated_page::{GeneratedPage, inline},
    markdown::anchor,
};

const PACKAGE: &str = "skein.v1.";
const INTRODUCTION: &str = "\
This page lists the calls of the package `skein.v1`, each with the lowest role that can use it, and
then the [types](#types) of their fields. It omits the calls that only masters and agents can make.
[The API guide](../deploy/api.md) explains authentication, retries, errors and watches.
Masters serve the same definitions through gRPC reflection (v1 and v1alpha).";

/// The package's messages and enums that the documented fields refer to, by name.
type UsedTypes = BTreeMap<String, Kind>;

#[test]
fn generated_api_reference_is_current() {
    let pool = DescriptorPool::decode(skein_proto::FILE_DESCRIPTOR_SET).expect("descriptors");
    let mut services: Vec<_> =
        pool.services().filter(|service| service.full_name().starts_with(PACKAGE)).collect();
    services.retain(|service| service.methods().any(|method| requirement(&method).is_some()));
    services.sort_by(|a, b| a.name().cmp(b.name()));

    let mut page = GeneratedPage::new("API reference", "the files in `proto/skein/v1`");
    page.markdown(INTRODUCTION);
    let overview = services.iter().map(|service| {
        let calls = service.methods().filter(|method| requirement(method).is_some());
        let calls: Vec<_> = calls.map(|method| link(method.name(), method.full_name())).collect();
        [link(service.name(), service.full_name()), calls.join(", ")]
    });
    page.table(["Service", "Calls"], overview);

    let mut types = UsedTypes::new();
    for service in &services {
        page.markdown(format!("## {}", service.name()));
        page.prose(&comment(&service.parent_file(), service.path()));
        service.methods().for_each(|method| add_call(&mut page, &method, &mut types));
    }
    page.markdown("## Types");
    for (name, kind) in types {
        page.markdown(format!("### {name}"));
        if let Kind::Message(message) = kind {
            add_message(&mut page, &message);
        } else if let Kind::Enum(enumeration) = kind {
            let file = enumeration.parent_file();
            page.prose(&comment(&file, enumeration.path()));
            let rows = enumeration
                .values()
                .map(|value| [format!("`{}`", value.name()), inline(&comment(&file, value.path()))]);
            page.table(["Value", "Description"], rows);
        }
    }
    page.assert_matches("docs/reference/api.md");
}

fn option(method: &MethodDescriptor, name: &str) -> Value {
    let extension = method.parent_pool().get_extension_by_name(&format!("{PACKAGE}{name}")).expect(name);
    method.options().get_extension(&extension).into_owned()
}

/// Describes who can make a call, or returns `None` if the call is internal.
fn requirement(method: &MethodDescriptor) -> Option<&'static str> {
    let number = option(method, "access").as_enum_number().expect("an enum");
    match Access::try_from(number).expect("an access level") {
        Access::Unspecified => Some("Your server implements this call."),
        Access::Public => Some("Does not require authentication."),
        Access::Viewer => Some("Requires the role **viewer**."),
        Access::Deployer => Some("Requires the role **deployer**."),
        Access::Operator => Some("Requires the role **operator**."),
        Access::Admin => Some("Requires the role **admin**."),
        Access::Node | Access::Master => None,
    }
}

fn add_call(page: &mut GeneratedPage, method: &MethodDescriptor, types: &mut UsedTypes) {
    let Some(requirement) = requirement(method) else { return };
    page.markdown(format!("### {}", method.full_name().trim_start_matches(PACKAGE)));
    page.prose(&comment(&method.parent_file(), method.path()));
    let tls = if option(method, "requires_tls") == Value::Bool(true) {
        " A master with a cluster key accepts it only over TLS."
    } else {
        ""
    };
    page.markdown(format!("{requirement}{tls}"));
    for (label, message, is_stream) in [
        ("Request", method.input(), method.is_client_streaming()),
        ("Response", method.output(), method.is_server_streaming()),
    ] {
        let stream = if is_stream { "a stream of " } else { "" };
        let empty = if message.fields().next().is_none() { " (no fields)" } else { "" };
        page.markdown(format!("**{label}:** {stream}`{}`{empty}", message.name()));
        add_message(page, &message);
        collect_types(&message, types);
    }
}

fn add_message(page: &mut GeneratedPage, message: &MessageDescriptor) {
    let file = message.parent_file();
    page.prose(&comment(&file, message.path()));
    let row = |field: FieldDescriptor| {
        [format!("`{}`", field.name()), field_type(&field), inline(&comment(&file, field.path()))]
    };
    page.table(["Field", "Type", "Description"], message.fields().map(row));
    for oneof in message.oneofs().filter(|oneof| oneof.fields().len() > 1) {
        let fields: Vec<_> = oneof.fields().map(|field| format!("`{}`", field.name())).collect();
        let (name, comment) = (oneof.name(), comment(&file, oneof.path()));
        page.prose(&format!("The oneof `{name}` holds one of {}.{comment}", fields.join(", ")));
    }
}

fn collect_types(message: &MessageDescriptor, types: &mut UsedTypes) {
    for field in message.fields() {
        let kind = field.kind();
        let is_new = |name: &str| field.is_map() || types.insert(name.to_owned(), kind.clone()).is_none();
        if full_name(&kind).strip_prefix(PACKAGE).is_some_and(is_new)
            && let Kind::Message(inner) = &kind
        {
            collect_types(inner, types);
        }
    }
}

fn full_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(enumeration) => enumeration.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    }
}

fn field_type(field: &FieldDescriptor) -> String {
    let name = full_name(&field.kind());
    let name = name.strip_prefix(PACKAGE).map_or_else(|| name.clone(), |short| link(short, &name));
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
            format!("map from {} to {}", field_type(&key), field_type(&value))
        }
        _ if field.is_list() => format!("repeated {name}"),
        _ if field.field_descriptor_proto().proto3_optional() => format!("optional {name}"),
        _ => name,
    }
}

fn link(text: &str, full_name: &str) -> String {
    format!("[{text}](#{})", anchor(full_name.trim_start_matches(PACKAGE)))
}

fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    locations
        .find(|location| location.path == path)
        .map(|location| location.leading_comments().to_owned())
        .unwrap_or_default()
}
