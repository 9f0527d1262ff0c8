//! The page without a browser, as curl sees it.

mod access;
mod admin;
mod links;
mod needs;
mod views;

use std::path::PathBuf;

use covenant_tests::prelude::*;

/// One person's curl, with its own cookies.
struct Person {
    url: String,
    authority: PathBuf,
    cookies: tempfile::TempDir,
}

impl Person {
    fn new(cluster: &Cluster, ready: &Value) -> Result<Self> {
        let url = ready["page"].as_str().context("no page")?.to_owned();
        Ok(Self {
            url,
            authority: cluster.pki().0.join("ca.crt"),
            cookies: scratch()?,
        })
    }

    /// The heads of all answers, the last body, and the last status.
    async fn fetch(&self, path: &str, flags: &str) -> Result<String> {
        let mut curl = program("curl -sSiL --noproxy * -b jar -c jar -w %{http_code}").dir(&self.cookies);
        if self.authority.exists() {
            curl = curl.arg("--cacert").arg(&self.authority);
        }
        let curl = curl.words(flags).arg(format!("{}{path}", self.url));
        Ok(curl.exits(0).await?.stdout)
    }

    /// As [`Self::fetch`], but the last status must be this one.
    async fn ask(&self, status: u16, path: &str, flags: &str) -> Result<String> {
        let text = self.fetch(path, flags).await?;
        ensure!(
            text.trim().ends_with(&status.to_string()),
            "{path} {flags}: {text}"
        );
        Ok(text)
    }

    async fn get(&self, path: &str) -> Result<String> {
        self.ask(200, path, "").await
    }

    async fn sees(&self, path: &str, texts: &[&str]) -> Result<()> {
        contains(&self.get(path).await?, texts)
    }

    /// The hidden fields of an admin command's form, as flags.
    async fn dry_run(&self, command: &str) -> Result<String> {
        let page = self.get(&format!("/order?do={command}")).await?;
        Ok(format!("{} {}", field(&page, "csrf")?, field(&page, "plan")?))
    }

    async fn confirm(&self, status: u16, form: &str, more: &str) -> Result<String> {
        self.ask(status, "/order", &format!("{form} -d reason=why {more}"))
            .await
    }
}

/// The values that follow `start`, each up to its quote.
fn values(page: &str, start: &str) -> Vec<String> {
    let rests = page.split(start).skip(1);
    rests
        .filter_map(|rest| Some(rest.split('"').next()?.replace("&#38;", "&")))
        .collect()
}

fn field(page: &str, name: &str) -> Result<String> {
    let value = values(page, &format!("name=\"{name}\" value=\"")).pop();
    Ok(format!(
        "-d {name}={}",
        value.with_context(|| format!("no {name} in {page}"))?
    ))
}

async fn served() -> Result<(Cluster, Person)> {
    let plan = Plan::new()?.with(Who::Coordinator, |launch| launch.argument("--page=127.0.0.1:0"));
    let cluster = plan.start().await?;
    let anne = Person::new(&cluster, cluster.coordinator.ready())?;
    anne.ask(200, "/sign-in", "-d name=anne").await?;
    Ok((cluster, anne))
}

async fn beside(cluster: &Cluster) -> Result<(Process, Person)> {
    beside_with(cluster, "").await
}

async fn beside_with(cluster: &Cluster, flags: &str) -> Result<(Process, Person)> {
    let ledgers = cluster.ledger_flags().replace("--ledger", "--participant");
    let page = covenant("page --listen 127.0.0.1:0 --notifications notifications.db").words(ledgers);
    let page = page.args(["--server", &cluster.endpoints()]).words(flags);
    let mut page = page.dir(cluster.directory()).spawn()?;
    let anne = Person::new(
        cluster,
        &serde_json::from_str(&page.first_line(WAIT_LIMIT).await?)?,
    )?;
    anne.ask(200, "/sign-in", "-d name=anne").await?;
    Ok((page, anne))
}
