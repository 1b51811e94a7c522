//! API calls for images.

use skein_proto::v1::{self, image_service_client::ImageServiceClient};
use tonic::codec::CompressionEncoding;

use super::{ApiClient, PAGE};
use crate::{connection::Connection, failure::Result, masters::RetrySafety};

fn images(channel: Connection) -> ImageServiceClient<Connection> {
    ImageServiceClient::new(channel)
}

fn compressing(channel: Connection) -> ImageServiceClient<Connection> {
    images(channel).send_compressed(CompressionEncoding::Gzip)
}

wrappers! {
    fn delete_image(reference: String) = Write images.delete_image(DeleteImageRequest { request_id });
    fn image_updates(stack: &str) -> v1::ListImageUpdatesResponse =
        Read images.list_image_updates(ListImageUpdatesRequest);
}

impl ApiClient {
    /// Resolves nothing if the user is only a viewer.
    pub async fn resolve_image(&self, request: v1::ResolveImageRequest) -> Result<v1::ResolveImageResponse> {
        // A registry can take longer than an ordinary read is given.
        match call!(self, RetrySafety::Resumable, images.resolve_image(request)) {
            Err(failure) if failure.is_denied() => Ok(v1::ResolveImageResponse::default()),
            result => result,
        }
    }

    pub async fn push_image(&self, request: &v1::PushImageRequest) -> Result<v1::PushImageResponse> {
        call!(self, RetrySafety::Resumable, images.push_image(request))
    }

    /// Returns the offset of the next chunk.
    pub async fn write_image_blob(&self, request: v1::WriteImageBlobRequest, compress: bool) -> Result<u64> {
        let client = if compress { compressing } else { images };
        Ok(call!(self, RetrySafety::Resumable, client.write_image_blob(request))?.offset)
    }

    pub async fn images(&self, stack: Option<&str>) -> Result<Vec<v1::Image>> {
        let stack = stack.unwrap_or_default().to_owned();
        let request = v1::ListImagesRequest { stack, page_size: PAGE, ..Default::default() };
        pages!(self, images.list_images(request), images)
    }
}
