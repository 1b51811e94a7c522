//! The secrets of the fake masters.

use skein_proto::v1::{self, secret_service_server::SecretService};
use tonic::{Request, Response, Status};

use super::fake::{FakeMasterServer, not_found};

#[tonic::async_trait]
impl SecretService for FakeMasterServer {
    async fn set_secret(
        &self,
        request: Request<v1::SetSecretRequest>,
    ) -> Result<Response<v1::SetSecretResponse>, Status> {
        let request = request.into_inner();
        let mut world = self.call("set_secret", &request.name)?;
        let (secret, content) = world.secrets.entry(request.name.clone()).or_default();
        let changed = *content != request.content;
        if changed {
            *content = request.content.to_vec();
            *secret = v1::Secret {
                name: request.name,
                labels: request.labels,
                version: secret.version + 1,
                ..Default::default()
            };
        }
        let secret = Some(secret.clone());
        Ok(Response::new(v1::SetSecretResponse { secret, changed }))
    }

    async fn list_secrets(
        &self,
        _: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let secrets =
            self.call("list_secrets", "")?.secrets.values().map(|(secret, _)| secret.clone()).collect();
        Ok(Response::new(v1::ListSecretsResponse { secrets, ..Default::default() }))
    }

    async fn delete_secret(
        &self,
        request: Request<v1::DeleteSecretRequest>,
    ) -> Result<Response<v1::DeleteSecretResponse>, Status> {
        let name = request.into_inner().name;
        match self.call("delete_secret", &name)?.secrets.remove(&name) {
            Some(_) => Ok(Response::new(v1::DeleteSecretResponse {})),
            None => Err(not_found("secret", &name)),
        }
    }
}
