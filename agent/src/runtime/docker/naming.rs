//! Gives a project's container the name that Docker Compose would give it.
//!
//! Invariant: nothing identifies a container by that name. Only a stopped container of the same owner and stack has to
//! give it up.

use bollard::query_parameters::RenameContainerOptions;

use super::DockerRuntime;
use crate::runtime::{Owner, RuntimeError, container_name};

impl DockerRuntime {
    pub(super) async fn name_container(
        &self,
        owner: Owner,
        id: &str,
        name: &str,
    ) -> Result<bool, RuntimeError> {
        match self.holder_of(name).await? {
            None => {}
            Some(holder) if holder == id => return Ok(true),
            Some(holder) => {
                let stopped =
                    self.inspect_container(owner, &holder).await?.filter(|one| !one.status.is_running());
                let Some(stopped) = stopped else { return Ok(false) };
                if self.inspect_container(owner, id).await?.is_none_or(|own| own.stack != stopped.stack) {
                    return Ok(false);
                }
                self.rename(&holder, container_name(stopped.creator())).await?;
            }
        }
        self.rename(id, name.to_owned()).await.map(|()| true)
    }

    /// An inspection would also accept a name such as `db` as the start of an id.
    async fn holder_of(&self, name: &str) -> Result<Option<String>, RuntimeError> {
        let similar = self.list_matching("name", vec![name.to_owned()]).await?;
        let holder = similar
            .into_iter()
            .find(|one| one.names.iter().flatten().any(|own| own.strip_prefix('/') == Some(name)));
        Ok(holder.and_then(|one| one.id))
    }

    async fn rename(&self, id: &str, name: String) -> Result<(), RuntimeError> {
        let rename = |docker: bollard::Docker| async move {
            docker.rename_container(id, RenameContainerOptions { name }).await
        };
        self.connection.change(id, rename).await
    }
}
