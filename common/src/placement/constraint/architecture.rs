//! Names of CPU architectures, which differ between Docker images, the Linux kernel and distributions.

/// The name in Go, which images and nodes use, and the other names of the same architecture.
const NAMES: [(&str, &[&str]); 7] = [
    ("amd64", &["x86_64", "x86-64", "x64"]),
    ("arm64", &["aarch64", "armv8", "armv8l"]),
    ("arm", &["armhf", "armel", "armv5", "armv5l", "armv6", "armv6l", "armv7", "armv7l"]),
    ("386", &["i386", "i486", "i586", "i686", "x86"]),
    ("ppc64le", &["ppc64el", "powerpc64le"]),
    ("loong64", &["loongarch64"]),
    ("mips64le", &["mips64el"]),
];

/// Whether both name the same architecture: `x86_64` is `amd64`.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    let (one, other) = (one.to_ascii_lowercase(), other.to_ascii_lowercase());
    name(&one) == name(&other)
}

fn name(text: &str) -> &str {
    NAMES.iter().find(|(_, others)| others.contains(&text)).map_or(text, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn architecture_aliases_are_equivalent() {
        for (one, other, same) in [
            ("x86_64", "amd64", true),
            ("X86_64", "amd64", true),
            ("aarch64", "arm64", true),
            ("armv7l", "arm", true),
            ("i686", "386", true),
            ("riscv64", "riscv64", true),
            ("arm64", "arm", false),
            ("amd64", "386", false),
        ] {
            assert_eq!((is_same(one, other), is_same(other, one)), (same, same), "{one} {other}");
        }
    }
}
