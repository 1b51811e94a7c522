//! Sends requests over persistent connections as fast as they are answered. Measures throughput and latency, and counts
//! failures.
//!
//! Invariant: the clients have one thread of their own, so they cost the same for every balancer that is measured.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use hdrhistogram::Histogram;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime, task, time,
};

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: bench.example\r\n\r\n";
/// A client that waits longer counts the request as failed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const LARGEST_ANSWER: usize = 4 << 10;

/// The result of a measurement.
#[derive(Debug, Clone)]
pub struct HttpLoadResult {
    pub answered: u64,
    /// Requests that timed out or got a status other than 200.
    pub failed: u64,
    /// h2load does not report percentiles.
    pub p99: Option<Duration>,
    pub over: Duration,
}

impl HttpLoadResult {
    #[must_use]
    pub fn per_second(&self) -> f64 {
        self.answered as f64 / self.over.as_secs_f64()
    }
}

/// `request` holds the arguments that describe the request: headers and the URL.
pub(super) async fn wrk(
    program: PathBuf,
    request: &[&str],
    clients: usize,
    over: Duration,
) -> Result<HttpLoadResult> {
    let arguments = [
        "-t1".to_owned(),
        format!("-c{clients}"),
        format!("-d{}s", over.as_secs().max(1)),
        "--latency".to_owned(),
    ];
    let mut command = Command::new(program);
    command.args(arguments).args(request);
    let ran = task::spawn_blocking(move || command.output()).await?;
    let said = String::from_utf8_lossy(&ran.context("wrk")?.stdout).into_owned();
    parse_wrk(&said).with_context(|| format!("wrk said:\n{said}"))
}

/// Parses the summary that wrk prints.
pub(super) fn parse_wrk(said: &str) -> Result<HttpLoadResult> {
    let lines = || said.lines().map(str::trim);
    let (answered, over) = lines().find_map(|line| line.split_once(" requests in ")).context("requests")?;
    let failed = |prefix: &str| {
        let line = lines().find_map(|line| line.strip_prefix(prefix))?;
        let numbers = line.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse::<u64>().ok());
        Some(numbers.sum::<u64>())
    };
    let failed = ["Non-2xx or 3xx responses:", "Socket errors:"].iter().filter_map(|prefix| failed(prefix));
    Ok(HttpLoadResult {
        answered: answered.parse().context("requests")?,
        failed: failed.sum(),
        p99: Some(time_of(lines().find_map(|line| line.strip_prefix("99%")).context("99%")?)?),
        over: time_of(over.split(',').next().unwrap_or_default())?,
    })
}

/// Adds up the summaries of one or more runs of h2load, which must have negotiated TLS 1.3 and `protocol`.
pub(super) fn parse_h2load(output: &str, protocol: &str) -> Result<HttpLoadResult> {
    for expected in ["TLS Protocol: TLSv1.3", &format!("Application protocol: {protocol}")] {
        ensure!(output.contains(expected), "expected {expected:?}");
    }
    let fields = || output.split([',', '\n']).map(str::trim);
    let sum = |label: &str| -> Result<u64> {
        fields().filter_map(|field| field.strip_suffix(label)).map(|count| Ok(count.parse::<u64>()?)).sum()
    };
    let over =
        fields().filter_map(|field| field.strip_prefix("finished in ")).map(time_of).sum::<Result<_>>()?;
    Ok(HttpLoadResult { answered: sum(" succeeded")?, failed: sum(" failed")?, p99: None, over })
}

/// `812.00us`, `2.80ms`, `4.00s`.
fn time_of(text: &str) -> Result<Duration> {
    let text = text.trim();
    let digits = text.find(|c: char| c.is_ascii_alphabetic()).context("a unit")?;
    let value: f64 = text[..digits].parse()?;
    let seconds = match &text[digits..] {
        "us" => value / 1e6,
        "ms" => value / 1e3,
        "s" => value,
        "m" => value * 60.0,
        unit => bail!("{unit:?} is no unit of time"),
    };
    Ok(Duration::from_secs_f64(seconds))
}

/// Sends requests to a local port with the built-in clients, whose latencies exclude failed requests.
///
/// # Errors
/// When no request gets a response.
pub async fn run_builtin(port: u16, clients: usize, over: Duration) -> Result<HttpLoadResult> {
    let (told, heard) = tokio::sync::oneshot::channel();
    let worker = thread::spawn(move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let done = runtime
            .context("a runtime")
            .and_then(|runtime| task::LocalSet::new().block_on(&runtime, all(port, clients, over)));
        let _ = told.send(done);
    });
    let load = heard.await.context("the load")??;
    worker.join().ok().context("the load's thread")?;
    ensure!(load.answered > 0, "nobody was answered on port {port}");
    Ok(load)
}

async fn all(port: u16, clients: usize, over: Duration) -> Result<HttpLoadResult> {
    let begin = Instant::now();
    let until = begin + over;
    let mut clients: Vec<_> = (0..clients).map(|_| task::spawn_local(one(port, until))).collect();
    let mut whole = Histogram::<u64>::new(3)?;
    let mut failed = 0;
    for client in clients.drain(..) {
        let (times, failures) = client.await??;
        whole.add(times)?;
        failed += failures;
    }
    Ok(HttpLoadResult {
        answered: whole.len(),
        failed,
        p99: Some(Duration::from_micros(whole.value_at_quantile(0.99))),
        over: begin.elapsed(),
    })
}

async fn one(port: u16, until: Instant) -> Result<(Histogram<u64>, u64)> {
    let (mut times, mut failed) = (Histogram::<u64>::new(3)?, 0);
    let (address, mut stream) = (SocketAddr::from((Ipv4Addr::LOCALHOST, port)), None);
    while Instant::now() < until {
        let begin = Instant::now();
        let answer = time::timeout(RESPONSE_TIMEOUT, send_one_request(address, &mut stream)).await;
        if matches!(answer, Ok(Ok(200))) {
            times.record(u64::try_from(begin.elapsed().as_micros())?.max(1))?;
        } else {
            failed += 1;
            stream = None;
            task::yield_now().await;
        }
    }
    Ok((times, failed))
}

/// Sends one request, and returns the status of the response.
async fn send_one_request(address: SocketAddr, kept: &mut Option<TcpStream>) -> Result<u16> {
    let stream = match kept {
        Some(stream) => stream,
        None => kept.insert(connect(address).await?),
    };
    stream.write_all(REQUEST).await?;
    let (mut buffer, mut filled) = ([0; LARGEST_ANSWER], 0);
    loop {
        let count = stream.read(&mut buffer[filled..]).await?;
        ensure!(count > 0, "the connection ended");
        filled += count;
        if let Some(status) = status_if_complete(&buffer[..filled])? {
            return Ok(status);
        }
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns the status once the response is complete.
fn status_if_complete(answer: &[u8]) -> Result<Option<u16>> {
    let Some(head) = answer.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let text = std::str::from_utf8(&answer[..head])?;
    let status = text.get(9..12).context("a status")?.parse()?;
    let mut headers = text.split("\r\n").filter_map(|line| line.split_once(':'));
    let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    let length: usize = length.map_or(Ok(0), |(_, value)| value.trim().parse())?;
    Ok((answer.len() >= head + 4 + length).then_some(status))
}

/// Opens connections that receive one response each and then stay idle.
///
/// # Errors
/// When one of them receives no response.
pub async fn idle(address: SocketAddr, count: usize) -> Result<Vec<TcpStream>> {
    let mut open = Vec::with_capacity(count);
    for _ in 0..count {
        let mut stream = None;
        let status = time::timeout(RESPONSE_TIMEOUT, send_one_request(address, &mut stream))
            .await
            .context("in time")??;
        ensure!(status == 200, "an idle connection's one answer was {status}");
        open.extend(stream);
    }
    Ok(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrk_output_is_parsed() {
        let said = "Running 4s test @ http://127.0.0.1:1/\n  1 threads and 64 connections\n  Latency Distribution\n     \
                    50%    1.50ms\n     99%  812.00us\n  163200 requests in 4.00s, 30.1MB read\n  Socket errors: \
                    connect 0, read 1, write 0, timeout 2\n  Non-2xx or 3xx responses: 4\nRequests/sec:  40800.11\n";
        let load = parse_wrk(said).expect("wrk's words");
        assert_eq!((load.answered, load.failed), (163_200, 7));
        assert_eq!((load.p99, load.over), (Some(Duration::from_micros(812)), Duration::from_secs(4)));
        assert!(parse_wrk("unable to connect").is_err());
    }

    #[test]
    fn runs_of_h2load_are_added_up() {
        let run = "TLS Protocol: TLSv1.3\nApplication protocol: http/1.1\nfinished in 250.00ms, 252.00 req/s, 1MB/s\n\
                   requests: 64 total, 64 started, 64 done, 63 succeeded, 1 failed, 0 errored, 0 timeout\n";
        let load = parse_h2load(&run.repeat(2), "http/1.1").expect("two summaries");
        assert_eq!((load.answered, load.failed, load.over), (126, 2, Duration::from_millis(500)));
        assert!(parse_h2load(run, "h2").is_err());
    }

    #[test]
    fn a_response_is_complete_once_its_body_has_arrived() {
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        assert_eq!(status_if_complete(answer).expect("an answer"), Some(200));
        assert_eq!(status_if_complete(&answer[..answer.len() - 1]).expect("a part"), None);
        assert!(status_if_complete(b"nonsense\r\n\r\n").is_err());
    }
}
