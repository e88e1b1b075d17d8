// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for `ssi-pods`. Every user may see manifests and pods, but no Secrets.

use unum_api::failure::Failure;
use unum_api::pods::{
    AskPodsParameters, AskPodsReply, ChangePodsParameters, POOL, PREFIX, PodsParameters, PodsReply,
    SECRETS,
};
use unum_api::value::RevisionReply;

use super::Caller;

impl Caller {
    pub(crate) async fn pods(&self, p: PodsParameters) -> Result<PodsReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        cluster
            .pods
            .look(p.seen, self.user.is_admin, &cluster.loads)
            .await
    }

    pub(crate) async fn change_pods(
        &self,
        p: ChangePodsParameters,
    ) -> Result<RevisionReply, Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            if p.value.is_some() && p.name.starts_with(SECRETS) {
                cluster.pods.must_keep_secrets()?;
            }
            if p.value.is_some()
                && let Some(Ok(address)) = p.name.strip_prefix(POOL).map(str::parse)
                && cluster.placement.incoming.allows_address(address).is_ok()
            {
                let text = format!(
                    "any user could take {address}, because it is among the addresses in ssid.toml"
                );
                return Err(Failure::declined("address-unusable", text));
            }
            self.write(format!("{PREFIX}{}", p.name), p.expected, p.value)
                .await
        };
        match p.deed.as_deref() {
            // The reports and plans of agents would bury what people have done.
            None if self.user.uid == 0 => work.await,
            deed => {
                self.govern(
                    "ChangePods",
                    &format!("{:.100} {:.300}", deed.unwrap_or("set"), p.name),
                    work,
                )
                .await
            }
        }
    }

    pub(crate) async fn ask_pods(&self, p: AskPodsParameters) -> Result<AskPodsReply, Failure> {
        self.administrator()?;
        let answer = self.lifecycle.cluster()?.pods.ask(p).await?.data;
        Ok(AskPodsReply { answer })
    }
}
