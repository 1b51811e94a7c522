//! `make proto`: compiles the `.proto` files in Rust (no protoc) into `proto/generated`: the modules, the descriptor set
//! that server reflection and the CLI use, and the table of the access that each call needs.
//!
//! Invariant: a call that declares no access is an error.

mod sources;
mod unary_calls;

use std::{
    collections::BTreeMap,
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor, Value};

/// Users implement this service; masters call it.
const CALLED_BY_MASTERS: &str = "skein.v1.MetricSource";
const CODEC: &str = "crate::codec::SmallBuffers";

fn main() -> Result<(), Box<dyn Error>> {
    generate(&root(), &root().join("generated"))
}

/// The directory of `skein-proto`.
fn root() -> PathBuf {
    let mut folder = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    folder.pop();
    folder
}

fn generate(root: &Path, out: &Path) -> Result<(), Box<dyn Error>> {
    let [own, external] = sources::FOLDERS.map(|folder| sources::files(&root.join(folder)));
    let mut compiler = protox::Compiler::new([root])?;
    compiler.include_imports(true).include_source_info(true).open_files(own?)?;
    // Unlike `file_descriptor_set()`, this keeps our own options.
    fs::write(out.join("skein.bin"), compiler.encode_file_descriptor_set())?;
    fs::write(out.join("access.rs"), access_table(&compiler.descriptor_pool())?)?;
    // Large and rarely set: unboxed, they would enlarge every future that holds a spec.
    let mut configured = tonic_prost_build::configure().out_dir(out).codec_path(CODEC).bytes(".skein.v1");
    for seldom in [
        "ContainerSpec.probes",
        "ContainerSpec.healthcheck",
        "ContainerSpec.logging",
        "ServiceSpec.restart",
        "ServiceSpec.rollback",
        "ServiceSpec.balance",
        "ServiceSpec.autoscale",
        "ServiceSpec.backup",
        "ServiceSpec.sizing",
        "ServiceSpec.image_updates",
    ] {
        configured = configured.boxed(format!(".skein.v1.{seldom}"));
    }
    // The standard derive prints the same as prost's, which compiles a helper function for each field.
    let messages: Vec<_> = compiler.descriptor_pool().all_messages().filter(has_plain_fields).collect();
    let names = messages.iter().map(|message| format!(".{}", message.full_name()));
    for name in names.clone() {
        configured = configured.message_attribute(name, "#[derive(Debug)]");
    }
    configured.skip_debug(names).compile_fds(compiler.file_descriptor_set())?;
    let code = out.join("skein.v1.rs");
    fs::write(&code, unary_calls::shortened(&fs::read_to_string(&code)?)?)?;
    tonic_prost_build::configure().out_dir(out).compile_fds(protox::compile(external?, [root])?)?;
    // Last, so that `skein-proto` does not compile after an error.
    fs::write(out.join(sources::CHECKSUM_FILE), sources::checksum(root)? + "\n")?;
    Ok(())
}

/// Fields of enums are stored as numbers, so only prost can print their names. Settings for a message also apply to
/// the types inside it.
fn has_plain_fields(message: &MessageDescriptor) -> bool {
    message.fields().all(|field| !matches!(field.kind(), Kind::Enum(_)))
        && message.oneofs().all(|oneof| oneof.is_synthetic())
        && message.child_enums().next().is_none()
        && message.child_messages().all(|child| child.is_map_entry() && has_plain_fields(&child))
}

/// The rows of `CALLS` in `skein-proto`, sorted by path.
fn access_table(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let option =
        pool.get_extension_by_name("skein.v1.access").ok_or("the option skein.v1.access is missing")?;
    let tls = pool
        .get_extension_by_name("skein.v1.requires_tls")
        .ok_or("the option skein.v1.requires_tls is missing")?;
    let mut calls = BTreeMap::new();
    for service in pool.services().filter(|service| service.full_name() != CALLED_BY_MASTERS) {
        for method in service.methods() {
            let options = method.options();
            let access = match options.get_extension(&option).as_ref() {
                Value::EnumNumber(number) if *number != 0 => *number,
                _ => {
                    return Err(format!(
                        "{} declares no access: option (skein.v1.access)",
                        method.full_name()
                    )
                    .into());
                }
            };
            let call = format!("/{}/{}", service.full_name(), method.name());
            let requires_tls = options.get_extension(&tls).as_bool() == Some(true);
            calls.insert(call, (access, method.is_server_streaming(), requires_tls));
        }
    }
    let rows: String = calls
        .iter()
        .map(|(path, (access, is_stream, tls))| format!("({path:?}, {access}, {is_stream}, {tls}),\n"))
        .collect();
    Ok(format!("&[\n{rows}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_files_are_up_to_date() {
        let contents = |folder: &Path| -> BTreeMap<_, _> {
            let files = fs::read_dir(folder).unwrap().map(Result::unwrap);
            files.map(|file| (file.file_name(), fs::read(file.path()).unwrap())).collect()
        };
        let out = tempfile::tempdir().unwrap();
        generate(&root(), out.path()).unwrap();
        assert!(contents(out.path()) == contents(&root().join("generated")), "run make proto");
    }

    #[test]
    fn a_call_without_access_cannot_be_compiled() {
        let copy = tempfile::tempdir().unwrap();
        let copy = copy.path();
        for folder in sources::FOLDERS {
            fs::create_dir_all(copy.join(folder)).unwrap();
            for file in sources::files(&root().join(folder)).unwrap() {
                fs::copy(&file, copy.join(file.strip_prefix(root()).unwrap())).unwrap();
            }
        }
        let before = sources::checksum(copy).unwrap();
        let open =
            r#"syntax = "proto3"; package skein.v1; message M {} service S { rpc Open(M) returns (M); }"#;
        fs::write(copy.join("skein/v1/open.proto"), open).unwrap();
        assert_ne!(sources::checksum(copy).unwrap(), before);
        let error = generate(copy, copy).unwrap_err().to_string();
        assert!(error.starts_with("skein.v1.S.Open declares no access"), "{error}");
        assert!(!copy.join(sources::CHECKSUM_FILE).exists());
    }
}
