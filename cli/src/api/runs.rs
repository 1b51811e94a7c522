//! API calls for one-off commands and the output of finished runs.

use skein_proto::v1::{self, stream_logs_request::Source};

use super::{ApiClient, instances, services};
use crate::{failure::Result, masters::RetrySafety};

forwarders! {
    fn run_one_off(RunOneOffRequest { request_id }) -> v1::RunOneOffResponse = Write services.run_one_off;
}

impl ApiClient {
    /// Returns the last lines of a service's log.
    pub async fn log_tail(&self, service: &str, lines: u32) -> Result<Vec<String>> {
        let source = Some(Source::Service(service.to_owned()));
        let request = v1::StreamLogsRequest { source, tail: Some(lines), ..Default::default() };
        let mut stream = call!(self, RetrySafety::Read, instances.stream_logs(request))?;
        let mut found = Vec::new();
        while let Some(message) = stream.message().await? {
            if message.error.is_empty() {
                found.push(String::from_utf8_lossy(&message.line).into_owned());
            }
        }
        Ok(found)
    }
}
