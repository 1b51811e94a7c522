//! Tracks HTTP/1.1 request boundaries on a connection in `tcp` mode, where the balancer forwards all bytes unchanged.
//!
//! The balancer uses this to count requests instead of connections, and to move a client to another instance between
//! two requests. Headers that affect neither message framing nor the state of the connection are ignored.
//!
//! Invariant: anything that is not clearly HTTP/1.1 makes the connection opaque until it closes, so a connection never
//! counts as idle while a request is in flight. At most [`MAX_LINE`] bytes are buffered, and only for a line that
//! arrives in fragments.

use super::RequestPhase;

/// Maximum length of a fragmented line. Most servers reject longer ones.
const MAX_LINE: usize = 16 << 10;
/// Maximum number of pipelined requests. Each takes one bit in [`Http1Tracker::heads`].
const MAX_PIPELINED: u32 = 64;
/// The longest registered method has 17 letters (IANA, HTTP Method Registry).
const MAX_METHOD: usize = 24;

/// The requests of one connection.
#[derive(Debug, Default)]
pub struct Http1Tracker {
    protocol: DetectedProtocol,
    from_client: DirectionParser,
    from_instance: DirectionParser,
    /// Requests without a final response.
    open: u32,
    /// One bit per open request, oldest in the lowest bit. It is set for HEAD, whose response has no body.
    heads: u64,
    /// One side has announced that the connection closes after the response.
    is_last: bool,
    /// A response with status 101 has made the connection opaque.
    is_upgraded: bool,
    /// The instance may have tied a login to this connection.
    has_login: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum DetectedProtocol {
    /// The client has sent nothing yet.
    #[default]
    Unknown,
    Http1,
    Opaque,
}

#[derive(Debug, Default)]
struct DirectionParser {
    message: MessageFraming,
    /// The start of an incomplete line.
    unfinished: Vec<u8>,
}

/// The parser's position in the current message, and the body framing declared by its head.
#[derive(Debug, Default)]
struct MessageFraming {
    part: MessagePart,
    length: Option<u64>,
    is_chunked: bool,
    /// The message has no body regardless of its headers: an interim response, 204, 304, or a response to HEAD.
    is_bodiless: bool,
    /// `None` = the default of the HTTP version.
    stays_open: Option<bool>,
    is_http_1_0: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum MessagePart {
    /// Before or within the first line.
    #[default]
    Start,
    Headers,
    /// The remaining bytes of a body.
    Body(u64),
    ChunkSize,
    /// The remaining bytes of a chunk, including its line terminator.
    Chunk(u64),
    Trailers,
    /// The body ends with the connection.
    UntilClose,
}

/// The stream is not, or is no longer, HTTP/1.1.
#[derive(Debug)]
struct NotHttp1;

impl Http1Tracker {
    /// Parses bytes sent by the client, and returns the number of requests that start in them.
    pub fn client_sent(&mut self, bytes: &[u8]) -> u32 {
        match self.protocol {
            DetectedProtocol::Opaque => return 0,
            DetectedProtocol::Unknown if self.from_client.unfinished.is_empty() && !may_be_request(bytes) => {
                self.mark_opaque();
                return 0;
            }
            DetectedProtocol::Unknown | DetectedProtocol::Http1 => {}
        }
        let before = self.open;
        let read = self.read_requests(bytes);
        let begun = self.open - before;
        if read.is_err() {
            self.mark_opaque();
        }
        begun
    }

    /// Parses bytes sent by the instance, and calls `answered` with the status of each final response that starts in
    /// them.
    pub fn instance_sent(&mut self, bytes: &[u8], answered: impl FnMut(u16)) {
        if self.protocol != DetectedProtocol::Opaque && self.read_responses(bytes, answered).is_err() {
            self.mark_opaque();
        }
    }

    /// Whether no request is in flight and the connection can carry another one.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let is_at_start =
            |side: &DirectionParser| side.message.part == MessagePart::Start && side.unfinished.is_empty();
        self.protocol != DetectedProtocol::Opaque
            && !self.is_last
            && self.open == 0
            && is_at_start(&self.from_client)
            && is_at_start(&self.from_instance)
    }

    #[must_use]
    pub fn phase(&self) -> Option<RequestPhase> {
        if self.open > 0 {
            return Some(RequestPhase::Unanswered);
        }
        (self.is_upgraded || self.from_instance.message.part != MessagePart::Start)
            .then_some(RequestPhase::Streaming)
    }

    /// Whether the instance has offered NTLM or Negotiate, which authenticate the connection instead of each request.
    #[must_use]
    pub const fn has_login(&self) -> bool {
        self.has_login
    }

    /// Whether at least one request has started.
    #[must_use]
    pub fn is_http(&self) -> bool {
        self.protocol == DetectedProtocol::Http1
    }

    /// The number of requests without a final response.
    #[must_use]
    pub const fn open(&self) -> u32 {
        self.open
    }

    /// Whether the connection carries another protocol, so that only the connection itself can be counted.
    #[must_use]
    pub fn is_opaque(&self) -> bool {
        self.protocol == DetectedProtocol::Opaque
    }

    /// Stops looking for requests.
    pub fn mark_opaque(&mut self) {
        *self = Self { protocol: DetectedProtocol::Opaque, is_upgraded: self.is_upgraded, ..Self::default() };
    }

    fn read_requests(&mut self, mut bytes: &[u8]) -> Result<(), NotHttp1> {
        while !bytes.is_empty() {
            let DirectionParser { message, unfinished } = &mut self.from_client;
            if message.skip_body(&mut bytes) {
                continue;
            }
            if message.part == MessagePart::Headers && unfinished.is_empty() {
                skip_headers(&mut bytes);
            }
            let Some(line) = next_line(unfinished, &mut bytes)? else { return Ok(()) };
            let line = without_end(line, message.part)?;
            if message.part != MessagePart::Start {
                if message.read(line)? {
                    self.is_last |= !message.stays_open();
                    message.begin_body(MessagePart::Start)?;
                }
            } else if !line.is_empty() {
                // An empty line between two requests is allowed (RFC 9112, 2.2).
                let (is_head, is_http_1_0) = request_line(line)?;
                if self.open == MAX_PIPELINED {
                    return Err(NotHttp1);
                }
                self.heads |= u64::from(is_head) << self.open;
                self.open += 1;
                self.protocol = DetectedProtocol::Http1;
                *message =
                    MessageFraming { part: MessagePart::Headers, is_http_1_0, ..MessageFraming::default() };
            }
            *unfinished = Vec::new();
        }
        Ok(())
    }

    fn read_responses(&mut self, mut bytes: &[u8], mut answered: impl FnMut(u16)) -> Result<(), NotHttp1> {
        while !bytes.is_empty() {
            let DirectionParser { message, unfinished } = &mut self.from_instance;
            if message.skip_body(&mut bytes) {
                continue;
            }
            if message.part == MessagePart::Headers && unfinished.is_empty() {
                skip_headers(&mut bytes);
            }
            if self.open == 0 && message.part == MessagePart::Start {
                // A server greeting, or an error without a matching request.
                return Err(NotHttp1);
            }
            let Some(line) = next_line(unfinished, &mut bytes)? else { return Ok(()) };
            let line = without_end(line, message.part)?;
            if message.part != MessagePart::Start {
                self.has_login |= offers_login(line);
                if message.read(line)? {
                    self.is_last |= !message.stays_open();
                    message.begin_body(MessagePart::UntilClose)?;
                }
            } else {
                let (status, is_http_1_0) = status_line(line)?;
                *message =
                    MessageFraming { part: MessagePart::Headers, is_http_1_0, ..MessageFraming::default() };
                if matches!(status, 100 | 102..200) {
                    // The final response follows.
                    (message.is_bodiless, message.stays_open) = (true, Some(true));
                } else {
                    answered(status);
                    if status == 101 {
                        self.is_upgraded = true;
                        return Err(NotHttp1);
                    }
                    message.is_bodiless = self.heads & 1 == 1 || matches!(status, 204 | 304);
                    self.open -= 1;
                    self.heads >>= 1;
                }
            }
            *unfinished = Vec::new();
        }
        Ok(())
    }
}

impl MessageFraming {
    /// Consumes body bytes; false = a line is expected.
    fn skip_body(&mut self, bytes: &mut &[u8]) -> bool {
        let (MessagePart::Body(left) | MessagePart::Chunk(left)) = self.part else {
            if self.part == MessagePart::UntilClose {
                *bytes = &[];
            }
            return self.part == MessagePart::UntilClose;
        };
        let here = usize::try_from(left).map_or(bytes.len(), |left| left.min(bytes.len()));
        *bytes = &bytes[here..];
        let left = left - here as u64;
        self.part = match self.part {
            MessagePart::Body(_) if left == 0 => MessagePart::Start,
            MessagePart::Body(_) => MessagePart::Body(left),
            _ if left == 0 => MessagePart::ChunkSize,
            _ => MessagePart::Chunk(left),
        };
        true
    }

    /// Parses a line after the start line; true = it ends the head.
    fn read(&mut self, line: &[u8]) -> Result<bool, NotHttp1> {
        match self.part {
            MessagePart::Headers if line.is_empty() => return Ok(true),
            MessagePart::Headers => self.read_header(line)?,
            MessagePart::ChunkSize => {
                let size = line.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
                let size = std::str::from_utf8(size).map_err(|_| NotHttp1)?;
                let size = u64::from_str_radix(size, 16).map_err(|_| NotHttp1)?;
                self.part = match size {
                    0 => MessagePart::Trailers,
                    size => MessagePart::Chunk(size.checked_add(2).ok_or(NotHttp1)?),
                };
            }
            MessagePart::Trailers if line.is_empty() => self.part = MessagePart::Start,
            _ => {}
        }
        Ok(false)
    }

    fn read_header(&mut self, line: &[u8]) -> Result<(), NotHttp1> {
        if let Some(value) = value_of(line, b"content-length:") {
            let length =
                std::str::from_utf8(value).ok().and_then(|value| value.parse().ok()).ok_or(NotHttp1)?;
            if self.length.replace(length).is_some_and(|known| known != length) {
                return Err(NotHttp1);
            }
        } else if let Some(value) = value_of(line, b"transfer-encoding:") {
            if !value.eq_ignore_ascii_case(b"chunked") {
                return Err(NotHttp1);
            }
            self.is_chunked = true;
        } else if let Some(value) = value_of(line, b"connection:") {
            if value.eq_ignore_ascii_case(b"keep-alive") {
                self.stays_open.get_or_insert(true);
                return Ok(());
            }
            for option in value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii) {
                if option.eq_ignore_ascii_case(b"close") {
                    self.stays_open = Some(false);
                } else if option.eq_ignore_ascii_case(b"keep-alive") && self.stays_open.is_none() {
                    self.stays_open = Some(true);
                }
            }
        }
        Ok(())
    }

    fn stays_open(&self) -> bool {
        self.stays_open.unwrap_or(!self.is_http_1_0)
    }

    /// Determines the body framing after the head (RFC 9112, 6.3). `by_default` applies if the head does not specify a
    /// length.
    fn begin_body(&mut self, by_default: MessagePart) -> Result<(), NotHttp1> {
        self.part = match (self.is_chunked, self.length) {
            _ if self.is_bodiless => MessagePart::Start,
            // Ambiguous framing: the two sides could interpret it differently.
            (true, Some(_)) => return Err(NotHttp1),
            (true, None) => MessagePart::ChunkSize,
            (false, Some(0)) => MessagePart::Start,
            (false, Some(length)) => MessagePart::Body(length),
            (false, None) => by_default,
        };
        Ok(())
    }
}

fn offers_login(header: &[u8]) -> bool {
    let challenges =
        value_of(header, b"www-authenticate:").or_else(|| value_of(header, b"proxy-authenticate:"));
    let mut words = challenges.unwrap_or_default().split(|byte| b", ".contains(byte));
    words.any(|word| word.eq_ignore_ascii_case(b"ntlm") || word.eq_ignore_ascii_case(b"negotiate"))
}

/// Skips the headers that are of no interest, which their first letters are enough to show.
fn skip_headers(bytes: &mut &[u8]) {
    while let [first, second, third, ..] = **bytes
        && !matches!(&[first | 0x20, second | 0x20, third | 0x20], b"con" | b"tra" | b"www" | b"pro")
        && !matches!(first, b'\r' | b'\n')
        && let Some(end) = line_end(bytes)
    {
        *bytes = &bytes[end + 1..];
    }
}

/// Returns the next line with its terminator; `None` = it is incomplete.
fn next_line<'line, 'sent: 'line>(
    unfinished: &'line mut Vec<u8>,
    bytes: &mut &'sent [u8],
) -> Result<Option<&'line [u8]>, NotHttp1> {
    let all = *bytes;
    let end = line_end(all);
    let (piece, rest) = all.split_at(end.map_or(all.len(), |end| end + 1));
    *bytes = rest;
    let is_whole = end.is_some();
    if is_whole && unfinished.is_empty() {
        return Ok(Some(piece));
    }
    if unfinished.len() + piece.len() > MAX_LINE {
        return Err(NotHttp1);
    }
    unfinished.extend_from_slice(piece);
    Ok(is_whole.then_some(unfinished))
}

/// Finds the first line feed. It scans eight bytes at a time, because this dominates the cost of tracking a request.
fn line_end(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let (chunks, rest) = bytes.as_chunks::<8>();
    for (chunk, from) in chunks.iter().zip((0..).step_by(8)) {
        // The lowest high bit that is set marks the first byte that is now zero.
        let word = u64::from_le_bytes(*chunk) ^ (ONES * u64::from(b'\n'));
        let zeros = word.wrapping_sub(ONES) & !word & (ONES << 7);
        if zeros != 0 {
            return Some(from + zeros.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| *byte == b'\n').map(|at| chunks.len() * 8 + at)
}

/// The value of a header, when the line begins with this name and colon.
fn value_of<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (begin, value) = line.split_at_checked(name.len())?;
    (begin.last() == name.last() && begin.eq_ignore_ascii_case(name)).then(|| value.trim_ascii())
}

/// A bare line feed may end a line only in a head (RFC 9112, 2.2). Within a chunked body, servers disagree about it.
fn without_end(line: &[u8], part: MessagePart) -> Result<&[u8], NotHttp1> {
    match (line, part) {
        ([line @ .., b'\r', b'\n'], _) | ([line @ .., b'\n'], MessagePart::Start | MessagePart::Headers) => {
            Ok(line)
        }
        _ => Err(NotHttp1),
    }
}

/// Whether these first bytes can start an HTTP/1.1 request, so that other protocols are detected without waiting for a
/// line terminator.
fn may_be_request(bytes: &[u8]) -> bool {
    let end = bytes.iter().take(MAX_METHOD).position(|byte| !byte.is_ascii_uppercase() && *byte != b'-');
    match end {
        Some(end) => end > 0 && bytes[end] == b' ',
        None => bytes.len() < MAX_METHOD,
    }
}

/// Returns whether the method is HEAD, and whether the version is HTTP/1.0.
fn request_line(line: &[u8]) -> Result<(bool, bool), NotHttp1> {
    let is_http_1_0 = line.ends_with(b" HTTP/1.0");
    if !is_http_1_0 && !line.ends_with(b" HTTP/1.1") || line.starts_with(b"CONNECT ") {
        return Err(NotHttp1);
    }
    Ok((line.starts_with(b"HEAD "), is_http_1_0))
}

/// The status, and whether it is HTTP/1.0.
fn status_line(line: &[u8]) -> Result<(u16, bool), NotHttp1> {
    let rest = line.strip_prefix(b"HTTP/1.").ok_or(NotHttp1)?;
    let [version @ (b'0' | b'1'), b' ', status @ ..] = rest else { return Err(NotHttp1) };
    let status = status.get(..3).and_then(|status| std::str::from_utf8(status).ok()).ok_or(NotHttp1)?;
    let status = status.parse().ok().filter(|status| (100..1_000).contains(status)).ok_or(NotHttp1)?;
    Ok((status, *version == b'0'))
}

#[cfg(test)]
mod tests;
