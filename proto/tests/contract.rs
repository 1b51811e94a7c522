//! The API's compatibility contract: clients written against a release keep working, and every field is documented.
//!
//! `released.txt` lists each field, enum value and method of the last release, one per line. At release time, once this
//! test passes, `BLESS=1 cargo test -p skein-proto --test integration contract::` adds the new ones.

use std::{collections::BTreeSet, fs, path::PathBuf};

use prost::Message as _;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    ServiceDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

/// Field numbers of `google.protobuf.FileDescriptorProto` and its parts, which form the paths of comments.
const MESSAGE: i32 = 4;
const ENUM: i32 = 5;
const FIELD_OF_MESSAGE: i32 = 2;
const MESSAGE_OF_MESSAGE: i32 = 3;
const ENUM_OF_MESSAGE: i32 = 4;
const VALUE_OF_ENUM: i32 = 2;

fn files() -> Vec<FileDescriptorProto> {
    let set = FileDescriptorSet::decode(skein_proto::FILE_DESCRIPTOR_SET).expect("a set of descriptors");
    let ours: Vec<_> = set.file.into_iter().filter(|file| file.package() == "skein.v1").collect();
    assert!(ours.len() > 15, "{} files", ours.len());
    ours
}

fn short(name: &str) -> &str {
    name.strip_prefix(".skein.v1.").or_else(|| name.strip_prefix('.')).unwrap_or(name)
}

fn type_of(field: &FieldDescriptorProto) -> String {
    if field.type_name().is_empty() {
        let name = Type::try_from(field.r#type.unwrap_or_default()).expect("a known type");
        return name.as_str_name().trim_start_matches("TYPE_").to_lowercase();
    }
    short(field.type_name()).to_owned()
}

fn message(message: &DescriptorProto, prefix: &str, lines: &mut BTreeSet<String>) {
    let name = format!("{prefix}{}", message.name());
    let is_entry = |nested: &&DescriptorProto| {
        nested.options.as_ref().is_some_and(prost_types::MessageOptions::map_entry)
    };
    for field in &message.field {
        let own = short(field.type_name()).strip_prefix(&format!("{name}."));
        let entry = message.nested_type.iter().filter(is_entry).find(|nested| own == Some(nested.name()));
        let kind = match entry {
            Some(entry) => format!("map<{}, {}>", type_of(&entry.field[0]), type_of(&entry.field[1])),
            None if field.label() == Label::Repeated => format!("repeated {}", type_of(field)),
            None if field.proto3_optional() => format!("optional {}", type_of(field)),
            None => type_of(field),
        };
        let choice = field.oneof_index.filter(|_| !field.proto3_optional());
        let choice = choice.and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
        let choice = choice.map(|oneof| format!(" in {}", oneof.name())).unwrap_or_default();
        lines.insert(format!("{name}.{} = {}: {kind}{choice}", field.name(), field.number()));
    }
    for nested in message.nested_type.iter().filter(|nested| !is_entry(nested)) {
        self::message(nested, &format!("{name}."), lines);
    }
    message.enum_type.iter().for_each(|one| values(one, &format!("{name}."), lines));
}

fn values(one: &EnumDescriptorProto, prefix: &str, lines: &mut BTreeSet<String>) {
    let line = |value: &prost_types::EnumValueDescriptorProto| {
        format!("{prefix}{}.{} = {}", one.name(), value.name(), value.number())
    };
    lines.extend(one.value.iter().map(line));
}

fn methods(service: &ServiceDescriptorProto, lines: &mut BTreeSet<String>) {
    let stream = |is_stream: bool| if is_stream { "stream " } else { "" };
    for method in &service.method {
        let (asks, answers) = (stream(method.client_streaming()), stream(method.server_streaming()));
        let (input, output) = (short(method.input_type()), short(method.output_type()));
        let name = format!("{}.{}", service.name(), method.name());
        lines.insert(format!("{name}({asks}{input}) returns ({answers}{output})"));
    }
}

#[test]
fn released_api_is_unchanged() {
    let mut present = BTreeSet::new();
    for file in files() {
        file.message_type.iter().for_each(|one| message(one, "", &mut present));
        file.enum_type.iter().for_each(|one| values(one, "", &mut present));
        file.service.iter().for_each(|one| methods(one, &mut present));
    }
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/released.txt");
    let released = fs::read_to_string(&path).expect("tests/released.txt");
    assert!(released.lines().count() > 1000, "the release had more");
    let changed: Vec<_> = released.lines().filter(|line| !present.contains(*line)).collect();
    assert!(changed.is_empty(), "programs use these as they were:\n{}", changed.join("\n"));
    if std::env::var_os("BLESS").is_some() {
        let lines: Vec<_> = present.into_iter().collect();
        fs::write(path, lines.join("\n") + "\n").expect("written");
    }
}

/// Paths of a message's fields and enum values, with their names.
fn parts(message: &DescriptorProto, path: &[i32], found: &mut Vec<(Vec<i32>, String)>) {
    let join = |kind: i32, index: usize| [path, &[kind, i32::try_from(index).unwrap_or(i32::MAX)]].concat();
    for (index, field) in message.field.iter().enumerate() {
        found.push((join(FIELD_OF_MESSAGE, index), format!("{}.{}", message.name(), field.name())));
    }
    for (index, nested) in message.nested_type.iter().enumerate() {
        // Synthetic map entry messages have no comments of their own.
        if !nested.options.as_ref().is_some_and(prost_types::MessageOptions::map_entry) {
            parts(nested, &join(MESSAGE_OF_MESSAGE, index), found);
        }
    }
    for (index, one) in message.enum_type.iter().enumerate() {
        values_of(one, &join(ENUM_OF_MESSAGE, index), found);
    }
}

/// The first value means "unspecified".
fn values_of(one: &EnumDescriptorProto, path: &[i32], found: &mut Vec<(Vec<i32>, String)>) {
    for (index, value) in one.value.iter().enumerate().skip(1) {
        let path = [path, &[VALUE_OF_ENUM, i32::try_from(index).unwrap_or(i32::MAX)]].concat();
        found.push((path, value.name().to_owned()));
    }
}

#[test]
fn every_field_and_value_is_described() {
    let mut silent = Vec::new();
    for file in files() {
        let mut found = Vec::new();
        let number = |index: usize| i32::try_from(index).unwrap_or(i32::MAX);
        for (index, one) in file.message_type.iter().enumerate() {
            parts(one, &[MESSAGE, number(index)], &mut found);
        }
        for (index, one) in file.enum_type.iter().enumerate() {
            values_of(one, &[ENUM, number(index)], &mut found);
        }
        let info = file.source_code_info.as_ref().expect("comments travel with the descriptors");
        let described =
            info.location.iter().filter(|location| !location.leading_comments().trim().is_empty());
        let described: BTreeSet<&[i32]> = described.map(|location| &*location.path).collect();
        let missing = found.into_iter().filter(|(path, _)| !described.contains(&**path));
        silent.extend(missing.map(|(_, name)| format!("{}: {name}", file.name())));
    }
    assert!(silent.is_empty(), "`grpcurl describe` says nothing about these:\n{}", silent.join("\n"));
}
