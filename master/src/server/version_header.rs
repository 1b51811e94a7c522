//! Adds this master's version to every response, which saves the CLI a call to check it.

use skein_proto::VERSION_HEADER;
use tonic::codegen::http::HeaderValue;

use super::routes::Handler;

pub(super) fn added(services: Handler) -> Handler {
    Handler::new(move |request| {
        let response = services.handle_request(request);
        Box::pin(async move {
            let Ok(mut response) = response.await;
            response
                .headers_mut()
                .insert(VERSION_HEADER, HeaderValue::from_static(env!("CARGO_PKG_VERSION")));
            Ok(response)
        })
    })
}
