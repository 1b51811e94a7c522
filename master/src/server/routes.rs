//! Passes each call to the gRPC service that its path names.
//!
//! tonic's own router is a web framework, which every build would compile and every call would go through.

use std::{collections::BTreeMap, convert::Infallible, future::ready, sync::Arc};

use futures_util::future::BoxFuture;
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
    server::NamedService,
};

pub(super) type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// Answers calls, any number at the same time. Cheap to clone.
#[derive(Clone)]
pub(super) struct Handler(Arc<dyn Fn(Request<Body>) -> Answer + Send + Sync>);

impl Handler {
    pub(super) fn new(answer: impl Fn(Request<Body>) -> Answer + Send + Sync + 'static) -> Self {
        Self(Arc::new(answer))
    }

    pub(super) fn answer(&self, request: Request<Body>) -> Answer {
        (self.0)(request)
    }
}

pub(super) fn refuse(status: Status) -> Answer {
    Box::pin(ready(Ok(status.into_http())))
}

/// Services by their names.
#[derive(Clone, Default)]
pub(super) struct Routes(BTreeMap<&'static str, Handler>);

impl Routes {
    /// Adds a server that tonic has generated. Those are always ready for a call.
    pub(super) fn with<S>(mut self, server: S) -> Self
    where
        S: Service<Request<Body>, Future = Answer> + NamedService + Clone + Send + Sync + 'static,
    {
        self.0.insert(S::NAME, Handler::new(move |request| server.clone().call(request)));
        self
    }

    pub(super) fn into_handler(self) -> Handler {
        Handler::new(move |request| {
            let name = request.uri().path().split('/').nth(1).unwrap_or_default();
            match self.0.get(name) {
                Some(service) => service.answer(request),
                None => refuse(Status::unimplemented("this port has no such service")),
            }
        })
    }
}
