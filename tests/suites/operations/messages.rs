//! Common slips get a message that names the cause and the way out.

use covenant_tests::prelude::*;

#[tokio::test]
async fn a_wrong_address_path_or_time_is_explained() -> Result<()> {
    const PASTED: &str = "sk_test_4eC39HqLyjWDarjtT1zdp7dc";
    let cluster = Cluster::start().await?;
    let services = format!("api = {{url = 'http://127.0.0.1:1', token_file = '{PASTED}'}}");
    std::fs::write(cluster.directory().join("services.toml"), services)?;
    for (line, said) in [
        (
            "serve --data-dir d --listen 7400",
            "give 127.0.0.1:7400 for this machine",
        ),
        ("page --listen localhost:80", "must be an IP address"),
        (
            "serve --data-dir d --listen 127.0.0.1:70000",
            "a port from 0 to 65535",
        ),
        (
            "status --endpoint http://127.0.0.1:70000",
            "no port from 1 to 65535",
        ),
        ("backup --to missing/file", "its directory does not exist"),
        ("backup --to services.toml", "never overwrites"),
        ("log verify --data-dir missing", "does not exist"),
        (
            "transfer --from ledger-a/alice --to ledger-b/bob --amount 1 --timeout 2h",
            "give 1 to 60000 ms",
        ),
        (
            "serve --data-dir d --listen 127.0.0.1:0 --http-services services.toml",
            "not the secret itself",
        ),
    ] {
        let command = covenant(line).env("COVENANT_ENDPOINT", cluster.coordinator.url());
        let ran = command.dir(cluster.directory()).await?;
        ran.says(&[said])?;
        ensure!(!ran.stderr.contains(PASTED), "{}", ran.stderr);
    }
    Ok(())
}
