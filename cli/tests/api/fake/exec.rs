//! Commands, ports and files in the containers of the fake masters.

use skein_proto::v1::{
    self, exec_request::Message as Input, exec_response::Message as Said, exec_start::ConnectTo,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{FakeMasterServer, FakeResult, ScriptedStream, status};

impl FakeMasterServer {
    /// `web` responds, `flood` writes more than a pipe can buffer, `gone` drops the connection, and other instances are
    /// not running.
    pub async fn answer_exec(
        &self,
        request: Request<Streaming<v1::ExecRequest>>,
    ) -> FakeResult<ScriptedStream<v1::ExecResponse>> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|first| first.message);
        let Some(Input::Start(start)) = first else {
            return Err(Status::invalid_argument("start"));
        };
        if let Some(to) = start.connect_to {
            return self.connect(to, requests).await;
        }
        drop(self.call("exec", format!("{:?} {:?}", start.command, start.environment))?);
        let said = match start.target.as_str() {
            "web" => {
                let exit = Said::Exit(v1::ExecExit { code: 3 });
                vec![Said::Stdout("out\n".into()), Said::Stderr("err\n".into()), exit]
            }
            "gone" => vec![Said::Stdout("half".into())],
            "flood" => vec![Said::Stdout("line\n".repeat(20_000).into()); 6],
            name => {
                return Err(status(Code::FailedPrecondition, "NOT_RUNNING", &format!("{name} does not run")));
            }
        };
        let started = Said::Started(v1::ExecStarted::default());
        let (sender, answers) = mpsc::channel(8);
        for message in [started].into_iter().chain(said) {
            sender.try_send(Ok(v1::ExecResponse { message: Some(message) })).expect("room");
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }

    /// Ports and main processes echo their input, except port 1, which is closed. A path returns the archive that was
    /// written to it.
    async fn connect(
        &self,
        to: ConnectTo,
        mut requests: Streaming<v1::ExecRequest>,
    ) -> FakeResult<ScriptedStream<v1::ExecResponse>> {
        let kept = match &to {
            ConnectTo::Port(1) => {
                return Err(status(Code::FailedPrecondition, "EXEC_REFUSED", "port 1: connection refused"));
            }
            ConnectTo::Port(_) | ConnectTo::MainProcess(_) | ConnectTo::WritePath(_) => Vec::new(),
            ConnectTo::Processes(_)
            | ConnectTo::Detached(_)
            | ConnectTo::Signal(_)
            | ConnectTo::Paused(_) => {
                return Err(Status::invalid_argument("start.command is required"));
            }
            ConnectTo::ReadPath(path) => {
                let kept = self.call("read_path", path)?.archives.get(path).cloned();
                kept.ok_or_else(|| status(Code::FailedPrecondition, "EXEC_REFUSED", "no such file"))?
            }
        };
        let (sender, answers) = mpsc::channel(8);
        let fake = self.clone();
        tokio::spawn(async move {
            let say = async |message| sender.send(Ok(v1::ExecResponse { message: Some(message) })).await;
            let folder = v1::ContainerPath { exists: true, is_folder: true, name: String::new() };
            say(Said::Started(v1::ExecStarted {
                path: Some(folder),
                instance_name: "web.1".to_owned(),
                ..Default::default()
            }))
            .await?;
            for piece in kept.chunks(1000) {
                say(Said::Stdout(piece.to_vec().into())).await?;
            }
            let mut written = Vec::new();
            while let Ok(Some(v1::ExecRequest { message: Some(Input::Stdin(bytes)) })) =
                requests.message().await
            {
                say(Said::StdinTaken(bytes.len() as u64)).await?;
                match to {
                    ConnectTo::Port(_) | ConnectTo::MainProcess(_) => say(Said::Stdout(bytes)).await?,
                    _ => written.extend_from_slice(&bytes),
                }
            }
            if let ConnectTo::WritePath(path) = to {
                fake.world.lock().expect("no panic").archives.insert(path, written);
            }
            say(Said::Exit(v1::ExecExit { code: 0 })).await
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }
}
