//! Parses message heads with httparse, and determines how their bodies are framed (RFC 9112, 6.3).

use std::{io, mem::MaybeUninit};

use bytes::Bytes;
use httparse::{Header, ParserConfig, Status};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, Uri, ext::ReasonPhrase, header};

use super::{
    BodyDecoder, COPIED_BYTES, MAX_HEAD_BYTES, MAX_RESPONSE_HEADERS,
    fields::{MAX_HEADERS, header_map, share},
    invalid, lists, take_front,
};

/// The number of headers that the balancer adds to a request.
const FORWARDING_HEADERS: usize = 5;
/// Requests with these headers need more of the protocol than one head and one body in each direction.
const NOT_SIMPLE: [&str; 4] = ["expect", "te", "transfer-encoding", "upgrade"];

pub(crate) struct ResponseHead {
    pub(crate) response: Response<()>,
    pub(crate) decoder: BodyDecoder,
    /// The connection can carry another request after this response.
    pub(crate) keeps_alive: bool,
}

/// Removes the first request if it is simple: valid HTTP/1.1, completely received, and framed by at most one
/// `Content-Length`. Anything else is left untouched, for hyper to serve or reject.
pub(crate) fn take_simple_request(received: &mut Bytes) -> Option<Request<Bytes>> {
    let (mut slots, mut parsed) = ([MaybeUninit::uninit(); MAX_HEADERS], httparse::Request::new(&mut []));
    let Ok(Status::Complete(head_length)) = parsed.parse_with_uninit_headers(received, &mut slots) else {
        return None;
    };
    let (method, target) = (parsed.method?, parsed.path?);
    if parsed.version != Some(1)
        || method == "CONNECT"
        || !target.starts_with('/')
        || head_length > COPIED_BYTES
    {
        return None;
    }
    let mut body_length = None;
    for Header { name, value } in &*parsed.headers {
        if NOT_SIMPLE.iter().any(|listed| name.eq_ignore_ascii_case(listed))
            || (name.eq_ignore_ascii_case("content-length") && body_length.replace(decimal(value)?).is_some())
        {
            return None;
        }
    }
    let end = head_length.checked_add(body_length.unwrap_or(0).try_into().ok()?)?;
    let mut request = Request::new((end <= received.len()).then(|| received.slice(head_length..end))?);
    *request.method_mut() = method.parse().ok()?;
    *request.uri_mut() = Uri::from_maybe_shared(share(received, target.as_bytes())).ok()?;
    *request.headers_mut() = header_map(received, parsed.headers, FORWARDING_HEADERS)?;
    take_front(received, end);
    Some(request)
}

/// Removes the head of the final response to a request with this method, and any interim responses before it. Returns
/// `None` if it is incomplete.
pub(crate) fn take_response_head(received: &mut Bytes, method: &Method) -> io::Result<Option<ResponseHead>> {
    while !received.is_empty() {
        let (mut slots, mut parsed) =
            ([MaybeUninit::uninit(); MAX_HEADERS], httparse::Response::new(&mut []));
        let (parser, mut more_slots) = (ParserConfig::default(), Vec::new());
        let mut status = parser.parse_response_with_uninit_headers(&mut parsed, received, &mut slots);
        if status == Err(httparse::Error::TooManyHeaders) {
            more_slots.resize(MAX_RESPONSE_HEADERS, MaybeUninit::uninit());
            status = parser.parse_response_with_uninit_headers(&mut parsed, received, &mut more_slots);
        }
        let length = match status {
            Ok(Status::Complete(length)) if length <= MAX_HEAD_BYTES as usize => length,
            Ok(Status::Partial) if received.len() < MAX_HEAD_BYTES as usize => break,
            _ => return Err(invalid("response head")),
        };
        let head = response_head(received, &parsed, method).ok_or_else(|| invalid("response head"))?;
        take_front(received, length);
        if !matches!(head.response.status().as_u16(), 100 | 102..200) {
            return Ok(Some(head));
        }
    }
    Ok(None)
}

fn response_head(
    received: &Bytes,
    parsed: &httparse::Response<'_, '_>,
    method: &Method,
) -> Option<ResponseHead> {
    let (status, is_http_1_1) = (StatusCode::from_u16(parsed.code?).ok()?, parsed.version? == 1);
    let mut response = Response::new(());
    *response.status_mut() = status;
    if parsed.reason != status.canonical_reason() {
        response.extensions_mut().insert(ReasonPhrase::try_from(parsed.reason?.as_bytes()).ok()?);
    }
    let headers = response.headers_mut();
    *headers = header_map(received, parsed.headers, 0)?;
    let decoder = if method == Method::HEAD || forbids_body(status) {
        BodyDecoder::Done
    } else if let Some(codings) = headers.get_all(header::TRANSFER_ENCODING).iter().next_back() {
        let last = codings.to_str().ok().filter(|_| is_http_1_1)?.rsplit(',').next()?;
        let is_chunked = last.trim().eq_ignore_ascii_case("chunked");
        headers.remove(header::CONTENT_LENGTH);
        if is_chunked { BodyDecoder::ChunkSize } else { BodyDecoder::UntilClose }
    } else {
        let lines = headers.get_all(header::CONTENT_LENGTH).into_iter();
        let mut lengths = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .map(|one| decimal(one.trim_ascii()));
        match lengths.next() {
            Some(first) => BodyDecoder::with_length(first.filter(|_| lengths.all(|other| other == first))?),
            None => BodyDecoder::UntilClose,
        }
    };
    let keeps_alive = (is_http_1_1 || has_connection_option(headers, "keep-alive"))
        && !asks_to_close(headers)
        && decoder != BodyDecoder::UntilClose
        && status != StatusCode::SWITCHING_PROTOCOLS
        && !(status == StatusCode::NO_CONTENT && declares_body(headers));
    Some(ResponseHead { response, decoder, keeps_alive })
}

/// Servers that declare a body with status 204 often send it, and it would be read as the next response.
fn declares_body(headers: &HeaderMap) -> bool {
    headers.contains_key(header::TRANSFER_ENCODING)
        || headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0")
}

pub(super) fn forbids_body(status: StatusCode) -> bool {
    matches!(status.as_u16(), 100..200 | 204 | 304)
}

pub(crate) fn asks_to_close(headers: &HeaderMap) -> bool {
    has_connection_option(headers, "close")
}

fn has_connection_option(headers: &HeaderMap, option: &str) -> bool {
    headers.get_all(header::CONNECTION).iter().any(|line| lists(line, option))
}

/// Unlike [`str::parse`], it rejects a sign. Up to 19 digits cannot overflow.
fn decimal(digits: &[u8]) -> Option<u64> {
    let is_valid = (1..=19).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    is_valid.then(|| digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0')))
}
