//! Replaces the code that tonic generates for each unary call with one line that uses `proto/src/unary.rs`.
//!
//! tonic writes about 60 lines for a call, which the compiler reads again after every change in `common`.
//!
//! Invariant: only the bodies of functions change, so the public interface is that of tonic. Code of another form than
//! expected is an error.

/// Added before the `match` in which a server chooses the call.
const SETTINGS: &str = "            let server = crate::unary::Server {
                accept_compression: self.accept_compression_encodings,
                send_compression: self.send_compression_encodings,
                max_decoding_size: self.max_decoding_message_size,
                max_encoding_size: self.max_encoding_message_size,
            };
";
const CHOICE: &str = "            match req.uri().path() {\n";
const LAST_ARM: &str = "\n                _ => {";

/// Code that tonic writes for each call. It is formatted, so the indentation shows where it ends.
struct GeneratedBlock {
    begins: &'static str,
    ends: &'static str,
    /// Only the code of a unary call contains this.
    unary: &'static str,
    shorten: fn(&str) -> Option<String>,
}

const CLIENT_BODY: GeneratedBlock = GeneratedBlock {
    begins: "            self.inner\n                .ready()",
    ends: "\n        }\n",
    unary: "self.inner.unary(",
    shorten: |code| {
        let path = between(code, "\"/", "\"")?;
        Some(format!(
            "            crate::unary::call(&mut self.inner, \"/{path}\", request.into_request()).await"
        ))
    },
};

const SERVER_ARM: GeneratedBlock = GeneratedBlock {
    begins: "                \"/skein.",
    ends: "\n                }\n",
    unary: "grpc.unary(",
    shorten: |code| {
        let (path, method) = (between(code, "\"", "\"")?, between(code, ">::", "(")?);
        let handler = format!("crate::unary::Handler::new(&self.inner, |it, req| T::{method}(it, req))");
        Some(format!("                \"{path}\" => {{\n                    server.answer(req, {handler})"))
    },
};

pub fn shortened(code: &str) -> Result<String, String> {
    let code = CLIENT_BODY.replace_all(code)?;
    let mut servers = code.split(CHOICE);
    let mut changed = servers.next().unwrap_or_default().to_owned();
    for server in servers {
        let (arms, rest) = server.split_once(LAST_ARM).ok_or_else(|| unexpected(LAST_ARM))?;
        let arms = SERVER_ARM.replace_all(&format!("{CHOICE}{arms}{LAST_ARM}"))?;
        changed.extend([SETTINGS, &arms, rest]);
    }
    match [CLIENT_BODY, SERVER_ARM].iter().find(|block| changed.contains(block.unary)) {
        Some(block) => Err(unexpected(block.unary)),
        None => Ok(changed),
    }
}

impl GeneratedBlock {
    fn replace_all(&self, code: &str) -> Result<String, String> {
        let (begins, mut rest, mut changed) = (format!("\n{}", self.begins), code, String::new());
        while let Some(start) = rest.find(&begins) {
            let (before, from) = rest.split_at(start + 1);
            let (block, after) = from.split_at(from.find(self.ends).ok_or_else(|| unexpected(self.begins))?);
            changed += before;
            match block.contains(self.unary) {
                true => changed += &(self.shorten)(block).ok_or_else(|| unexpected(block))?,
                false => changed += block,
            }
            rest = after;
        }
        Ok(changed + rest)
    }
}

fn between<'a>(code: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(code.split_once(before)?.1.split_once(after)?.0)
}

fn unexpected(code: &str) -> String {
    format!(
        "this version of tonic generates other code than proto/generator/src/unary_calls.rs expects: {code}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unexpected_unary_call_code_is_an_error() {
        let error = shortened("fn call() { self.inner.unary(req, path, codec) }").unwrap_err();
        assert!(error.starts_with("this version of tonic generates other code"), "{error}");
    }
}
