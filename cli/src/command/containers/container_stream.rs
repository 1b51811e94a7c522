//! A stream to a container's port, files or main process, used by `skein port-forward`, `skein cp` and `skein attach`.
//!
//! Invariant: at most one window of bytes is sent ahead of what the container has accepted. Opening a stream is retried
//! only if the previous attempt definitely failed to open it.

use std::{convert::Infallible, io};

use bytes::BytesMut;
use skein_proto::{
    STDIN_PIECE, STDIN_WINDOW,
    v1::{self, exec_request::Message as Input, exec_response::Message as Said, exec_start::ConnectTo},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::Semaphore,
};
use tonic::{Status, Streaming};
use tonic_types::StatusExt as _;

use super::exec::{self, ExecRequestSender, request};
use crate::{
    app::App,
    failure::{Failure, Result},
};

pub struct ContainerStream {
    pub started: v1::ExecStarted,
    pub(super) requests: ExecRequestSender,
    pub(super) answers: Streaming<v1::ExecResponse>,
}

impl ContainerStream {
    /// Connects to an instance, or to a service's first running instance.
    pub async fn open(app: &App, target: &str, to: ConnectTo) -> Result<Self> {
        let start = v1::ExecStart {
            target: target.to_owned(),
            stdin: true,
            connect_to: Some(to),
            ..v1::ExecStart::default()
        };
        let (requests, mut answers) = exec::connect(app, start).await?;
        match next(&mut answers).await? {
            Some(Said::Started(started)) => Ok(Self { started, requests, answers }),
            _ => Err(lost(&Status::unavailable("the stream did not start"))),
        }
    }

    /// Copies in both directions until the container closes its side.
    ///
    /// # Errors
    /// [`Failure::Output`] if `to` cannot be written. Otherwise the reason why the stream broke.
    pub async fn copy_both_ways(
        mut self,
        from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> Result<()> {
        let credit = Semaphore::new(STDIN_WINDOW);
        tokio::select! {
            received = receive(&mut self.answers, to, &credit) => received,
            sent = send(&self.requests, from, &credit) => match sent {
                Ok(never) => match never {},
                Err(error) => Err(Failure::Failed(error.to_string())),
            },
        }
    }
}

async fn next(answers: &mut Streaming<v1::ExecResponse>) -> Result<Option<Said>> {
    let answer = answers.message().await.map_err(|status| lost(&status))?;
    let answer = answer.ok_or_else(|| lost(&Status::unavailable("the stream was closed")))?;
    Ok(answer.message)
}

fn lost(status: &Status) -> Failure {
    match status.get_error_details().error_info() {
        Some(_) => status.clone().into(),
        None => failed!("the connection to the cluster was lost ({})", status.message()),
    }
}

async fn receive(
    answers: &mut Streaming<v1::ExecResponse>,
    mut to: impl AsyncWrite + Unpin,
    credit: &Semaphore,
) -> Result<()> {
    loop {
        match next(answers).await? {
            Some(Said::Stdout(bytes)) => to.write_all(&bytes).await?,
            Some(Said::StdinTaken(bytes)) => {
                credit.add_permits(usize::try_from(bytes).unwrap_or(0).min(STDIN_WINDOW));
            }
            Some(Said::Exit(_)) => return Ok(to.shutdown().await?),
            Some(Said::Started(_) | Said::Stderr(_)) | None => {}
        }
    }
}

/// Returns only if reading fails, because the response may continue after the end of the input.
async fn send(
    requests: &ExecRequestSender,
    mut from: impl AsyncRead + Unpin,
    credit: &Semaphore,
) -> io::Result<Infallible> {
    loop {
        let mut piece = BytesMut::with_capacity(STDIN_PIECE);
        let size = (&mut from).take(STDIN_PIECE as u64).read_buf(&mut piece).await?;
        let message = match size {
            0 => Input::StdinEnd(v1::StdinEnd {}),
            _ => Input::Stdin(piece.freeze()),
        };
        if let Ok(permits) = credit.acquire_many(u32::try_from(size).unwrap_or(u32::MAX)).await {
            permits.forget();
        }
        if requests.send(request(message)).await.is_err() || size == 0 {
            return std::future::pending().await;
        }
    }
}
