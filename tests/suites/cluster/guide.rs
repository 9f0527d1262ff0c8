//! The failover of docs/operating/etcd.md, and the bench on etcd.

use covenant_tests::prelude::*;

#[tokio::test]
async fn one_script_starts_three_of_each_and_the_guide_survives_the_owner() -> Result<()> {
    let (here, [_, a, b, c]) = (scratch()?, std::process::id().to_be_bytes());
    // The ports are fixed, so this process takes a loopback address of its own.
    let address = format!("127.{}.{b}.{c}", a + 1);
    let path = format!(
        "{}:{}",
        binary()?.with_file_name("").display(),
        std::env::var("PATH")?
    );
    let script = Cmd::new(repository().join("deploy/local-cluster"));
    let mut script = script
        .dir(&here)
        .env("PATH", &path)
        .env("ADDRESS", &address)
        .spawn()?;
    let guide =
        std::fs::read_to_string(repository().join("docs/operating/etcd.md"))?.replace("127.0.0.1", &address);
    let blocks = markdown::blocks(&guide, "sh");
    let commands = blocks.first().context("no commands")?;
    contains(commands, &[&script.first_line(Duration::from_secs(120)).await?])?;
    let last = shell(format!(
        "set -e; {{ {commands} }} >&2; covenant cluster list -o json"
    ));
    let cluster = last.dir(&here).env("PATH", &path).exits(0).await?.json()?;
    assert!(cluster["term"].as_u64() >= Some(3), "{cluster}");
    Ok(())
}
