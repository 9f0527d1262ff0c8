//! Visits the coordinator's page with curl.

use covenant_tests::databases::Databases;
use covenant_tests::prelude::*;

/// The operator anne, signed in.
pub(crate) struct Visitor {
    url: String,
    cookies: tempfile::TempDir,
}

impl Visitor {
    pub(crate) async fn sign_in(databases: &Databases) -> Result<Self> {
        Self::of(&databases.coordinator).await
    }

    pub(crate) async fn of(coordinator: &Server) -> Result<Self> {
        let anne = Self {
            url: coordinator.ready().text("page")?.to_owned(),
            cookies: scratch()?,
        };
        anne.fetch("/sign-in", "-d name=anne").await?;
        Ok(anne)
    }

    async fn fetch(&self, path: &str, flags: &str) -> Result<String> {
        let curl = program("curl -sSL --fail-with-body --noproxy * -b jar -c jar").dir(&self.cookies);
        let curl = curl.words(flags).arg(format!("{}{path}", self.url));
        Ok(curl.exits(0).await?.stdout)
    }

    pub(crate) async fn get(&self, path: &str) -> Result<String> {
        self.fetch(path, "").await
    }

    /// The hidden fields of an admin command's form, as flags.
    pub(super) async fn dry_run(&self, command: &str) -> Result<String> {
        let page = self.get(&format!("/order?do={command}")).await?;
        let field = |name| {
            let rest = page.rsplit_once(&format!("name=\"{name}\" value=\""));
            let value = rest.and_then(|(_, rest)| rest.split('"').next());
            anyhow::Ok(format!(
                "-d {name}={}",
                value.with_context(|| format!("no {name} in {page}"))?
            ))
        };
        Ok(format!("{} {}", field("csrf")?, field("plan")?))
    }

    /// Submits a dry run's form, with the text that the operator must type.
    pub(super) async fn confirm(&self, form: &str, typed: &str) -> Result<String> {
        self.fetch("/order", &format!("{form} -d reason=why -d confirm={typed}"))
            .await
    }
}
