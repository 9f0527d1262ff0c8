//! Installs what `deploy/release` builds outside the checkout, and places the examples' orders with it.

use covenant_tests::databases::{Databases, PASSWORD, Setup, USER};
use covenant_tests::prelude::*;

use crate::service::{BRIEF_JVM, BUILD_TIMEOUT};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Maven gets a local repository of its own, in which only other people's artifacts are shared with the user's.
const INSTALL: &str = r#"
    "$REPOSITORY/deploy/release" downloads "$COMMAND"
    (cd downloads && sha256sum --check SHA256SUMS)

    mkdir -p usr/local var/lib/dpkg
    tar -xf downloads/covenant-$VERSION-*.tar.gz -C usr/local --strip-components=1
    PATH="$PATH:/usr/sbin:/sbin" dpkg --root="$PWD" --log=dpkg.log --force-depends,not-root,script-chrootless \
        --install downloads/covenant_${VERSION}_*.deb

    cp "$REPOSITORY/examples/python/order.py" .
    python3 -m venv venv
    venv/bin/pip install --no-compile "downloads/covenant_participant-$VERSION-py3-none-any.whl[postgres,mysql]"
    cmp "$REPOSITORY/LICENSE" venv/lib/*/site-packages/covenant_participant-*/licenses/LICENSE

    mkdir maven
    find ~/.m2/repository/ -mindepth 1 -maxdepth 1 ! -name covenant -exec ln -s -t maven {} +
    tar -xf downloads/maven-repository-$VERSION.tar.gz -C maven
    for library in client jta spring-boot-starter; do
        jar --list --file maven/covenant/covenant-$library/$VERSION/*-sources.jar | grep package-info.java
        jar --list --file maven/covenant/covenant-$library/$VERSION/*-javadoc.jar | grep package-summary.html
    done
    cp -r "$REPOSITORY/examples/java/pom.xml" "$REPOSITORY/examples/java/src" .
    mvn --batch-mode --quiet -Dmaven.repo.local="$PWD/maven" package"#;

#[tokio::test]
async fn each_download_installs_and_commits_over_two_databases() -> Result<()> {
    // Not /tmp, which may be in memory.
    let machine = tempfile::tempdir_in("/var/tmp")?;
    let root = machine.path();
    let options = format!("{BRIEF_JVM} {}", std::env::var("MAVEN_OPTS").unwrap_or_default());
    let install = program("sh -ec").arg(INSTALL).dir(root).timeout(BUILD_TIMEOUT);
    let install = install.env("REPOSITORY", repository()).env("COMMAND", binary()?);
    let install = install.env("VERSION", VERSION).env("MAVEN_OPTS", options);
    let setup = Setup::default();
    let (_, (orders, stock)) = tokio::try_join!(install.exits(0), setup.servers())?;
    let tables = std::fs::read_to_string(repository().join("examples/python/order.sql"))?;
    let (in_orders, in_stock) = tables.split_once("-- In MariaDB").context("no second part")?;
    orders.run(in_orders).await?;
    stock.run(&format!("--{in_stock}")).await?;

    let serve =
        |launch: Launch, command: &str| launch.program(vec![root.join(command).into(), "serve".into()]);
    let from_archive = Setup {
        coordinator: Some(&|launch| serve(launch, "usr/local/bin/covenant")),
        ..Setup::default()
    };
    let mut databases = from_archive.start_on(orders, stock).await?;
    let python = Cmd::new(root.join("venv/bin/python")).arg("order.py");
    places_order(1, python.dir(root), &databases).await?;

    // It keeps the log, because a coordinator that starts empty beside used databases may refuse their keys.
    databases.coordinator.stop().await?;
    let from_debian = serve(databases.coordinator.launch().plain(), "usr/bin/covenant");
    databases.coordinator = from_debian.start().await?;
    databases.wait_joined().await?;
    let java = |words: &str| program("java").words(BRIEF_JVM).words(words).dir(root);
    places_order(2, java("-jar target/order.jar"), &databases).await?;
    let launcher = "org.springframework.boot.loader.launch.PropertiesLauncher";
    let without_spring = java("-cp target/order.jar -Dloader.main=shop.Plain").arg(launcher);
    places_order(3, without_spring, &databases).await
}

async fn places_order(number: i64, example: Cmd, databases: &Databases) -> Result<()> {
    let (orders, stock) = (&databases.orders, &databases.stock);
    let login = format!("user={USER}&password={PASSWORD}");
    let orders_jdbc = format!("jdbc:postgresql://{}/orders?{login}", orders.address);
    let stock_jdbc = format!(
        "jdbc:mariadb://{}/stock?{login}&allowPublicKeyRetrieval=true",
        stock.address
    );
    let example = example
        .env("COVENANT_ENDPOINT", databases.coordinator.url())
        .env("ORDERS_URL", orders.url())
        .env("STOCK_URL", stock.url())
        .env("ORDERS_JDBC_URL", orders_jdbc)
        .env("STOCK_JDBC_URL", stock_jdbc);
    example
        .exits(0)
        .await?
        .prints(&[&format!("placed order {number}")])?;
    databases.nothing_prepared().await?;
    assert_eq!(orders.number("SELECT count(*) FROM orders").await?, number);
    assert_eq!(stock.number("SELECT n FROM stock").await?, 10 - number);
    // The examples share a key.
    assert_eq!(
        orders
            .rows("DELETE FROM covenant_agent.key RETURNING key")
            .await?
            .len(),
        1
    );
    Ok(())
}
