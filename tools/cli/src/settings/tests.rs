//! Tests the layers of the configuration.

use super::*;

/// Loads this file, these variables (`NAME=VALUE ...`) and the flag `--listen 127.0.0.1:0`.
fn load(file: &[u8], variables: &str) -> Result<Settings, String> {
    let saved = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&saved, file).unwrap();
    let args = ConfigArgs {
        config: Some(saved.path().to_owned()),
        listen: "127.0.0.1:0".parse().ok(),
        ..ConfigArgs::default()
    };
    let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    args.file()
        .and_then(|file| args.complete_with(file, &pairs.collect()))
        .map_err(|failure| failure.message)
}

#[test]
fn an_empty_variable_does_not_turn_tls_off() {
    let settings = load(b"tls_dir = 'tls'", "COVENANT_TLS_DIR=").unwrap();
    assert_eq!(settings.config.tls_dir, "tls");
}

#[test]
fn a_file_or_a_variable_of_0_1_6_may_call_the_cluster_etcd() {
    let settings = load(b"[etcd]\nlease_ms = 2000", "COVENANT_ETCD__COPIES=3").unwrap();
    assert_eq!(
        (settings.config.cluster.lease_ms, settings.config.cluster.copies),
        (2_000, 3)
    );
    assert!(settings.origin("cluster.lease_ms").starts_with("file "));
    let shown = settings.to_toml().unwrap();
    assert!(
        shown.contains("\n[cluster]\n") && !shown.contains("[etcd]"),
        "{shown}"
    );
}

#[test]
fn a_stray_variable_is_ignored_and_a_near_miss_is_refused() {
    let stray = "COVENANT_HOME=/ COVENANT_IMAGE_TAG=x COVENANT_USER=me COVENANT_VERSION=1 \
                 COVENANT_CLUSTER=prod COVENANT_CLUSTER_URL=x";
    let settings = load(b"", &format!("{stray} COVENANT_PORT=tcp://10.0.0.1:7400")).unwrap();
    assert_eq!(settings.ignored.len(), 6, "{:?}", settings.ignored);
    for (typed, meant) in [
        ("DATADIR", "DATA_DIR"),
        ("TLS_DRI", "TLS_DIR"),
        ("SESSIONS_DRAIN_MS", "SESSIONS__DRAIN_MS"),
        ("DRAIN_MS", "SESSIONS__DRAIN_MS"),
        ("LOG__DRAIN_MS", "SESSIONS__DRAIN_MS"),
        ("ETCD__ADDRESS", "CLUSTER__"),
        ("ETCD_URL", "CLUSTER__URL"),
        ("LEASE_MS", "CLUSTER__LEASE_MS"),
        ("CLUSTER__LEASE", "CLUSTER__"),
    ] {
        let message = load(b"", &format!("COVENANT_{typed}=1")).unwrap_err();
        assert!(
            message.contains(&format!("did you mean COVENANT_{meant}")),
            "{message}"
        );
    }
}

#[test]
fn the_later_layer_wins_and_what_is_shown_reads_back() {
    let file = "\u{feff}name = 'n'\r\n\r\n[sessions]\r\ndrain_ms = 7\r\n";
    let variables = "COVENANT_SESSIONS__DRAIN_MS=8 COVENANT_LISTEN=127.0.0.1:1 \
                     HOME=/ COVENANT_LOG=debug COVENANT_SERVICE_HOST=h COVENANT_PORT=p COVENANT_PORT_7400_TCP=p";
    let settings = load(file.as_bytes(), variables).unwrap();
    let shown = settings.to_toml().unwrap();
    for line in [
        "max_fences = 100000 # default",
        "name = \"n\" # file /",
        "drain_ms = 8 # environment COVENANT_SESSIONS__DRAIN_MS",
        "listen = \"127.0.0.1:0\" # flag --listen",
    ] {
        assert!(shown.contains(line), "{line}: {shown}");
    }
    assert_eq!(load(shown.as_bytes(), "").unwrap().config, settings.config);
}

#[test]
fn a_refusal_names_the_place_and_the_cause() {
    let cases: [(&[u8], &str, &str); _] = [
        (
            b"[log]\nopen = 7",
            "",
            "line 2 (\"**** * *\"): unknown field `open`",
        ),
        (b"name = 7", "", "line 1 (\"name = 7\"): invalid type"),
        (b"name = 'a/b'", "", "key name is \"a/b\""),
        (b"metrics_listen = '7401'", "", "or off (from: file /"),
        (b"# caf\xe9", "", "save it as UTF-8"),
        (b"#\0\n\0", "", "save it as UTF-8"),
        (b"", "COVENANT_NAMES=1", "COVENANT_NAMES names no"),
        (b"", "COVENANT_SESSIONS=1", "COVENANT_SESSIONS names no"),
        (b"", "COVENANT_SESSIONS__DRAIN_MS=1s", "'1s': expected a whole"),
        (b"", "COVENANT_METRICS_LISTEN=x", "from: environment COVENANT_M"),
        (b"", "COVENANT_OTLP_ENDPOINT=c:1", "otlp_endpoint is \"c:1\""),
    ];
    for (file, variables, expected) in cases {
        let message = load(file, variables).unwrap_err();
        assert!(message.contains(expected), "{expected}: {message}");
    }
    let missing = Settings::default().read_file(Path::new("no/such.toml"));
    assert!(missing.unwrap_err().message.contains("no/such.toml"));
}

#[test]
fn the_variable_of_opentelemetry_counts_if_it_is_usable_and_ours_is_not_set() {
    for (value, expected) in [
        ("http://otel:1", "http://otel:1"),
        ("http://otel:1 COVENANT_OTLP_ENDPOINT=off", "off"),
        ("", "http://file:1"),
        ("https://otel:1", "https://otel:1"),
        ("http://[::1", "http://file:1"),
    ] {
        let settings = load(
            b"otlp_endpoint = 'http://file:1'",
            &format!("OTEL_EXPORTER_OTLP_ENDPOINT={value}"),
        );
        assert_eq!(settings.unwrap().config.otlp_endpoint, expected, "{value}");
    }
}

#[test]
fn the_file_says_what_the_flags_say_and_reads_back() {
    let file = r#"
        name = "{host}"
        init = "once"
        log_format = "json"
        cluster.advertise = "https://{host}.example.org:7400"
        page = { listen = "127.0.0.1:1", participants = ["a=http://127.0.0.1:2"] }
        agents.shared_with = ["0123456789abcdef0123456789abcdef"]
        databases."a.b" = { url = "postgres://shop:s3cret@db/orders" }
        databases.odd.url = "shop:s3cret@db"
        databases.stock = { url_file = "stock.url", password_file = "stock.password" }"#;
    let (mut settings, host) = (load(file.as_bytes(), "").unwrap(), whoami::hostname().unwrap());
    assert_eq!(settings.config.name, host);
    assert_eq!(
        settings.config.cluster.advertise,
        format!("https://{host}.example.org:7400")
    );
    assert_eq!(settings.process.databases.len(), 3);
    let again = load(settings.to_toml().unwrap().as_bytes(), "").unwrap();
    assert_eq!(
        (&again.config, &again.process),
        (&settings.config, &settings.process)
    );
    settings.mask().unwrap();
    let shown = settings.to_toml().unwrap();
    assert!(!shown.contains("s3cret"), "{shown}");
    assert!(
        shown.contains("url = \"postgres://shop:***@db/orders\" # file /"),
        "{shown}"
    );
}

#[test]
fn the_variable_replaces_all_databases_of_the_file_and_others_set_no_key_of_the_process() {
    let variables =
        "COVENANT_DATABASES=b=mysql://u@h/b COVENANT_INIT=always COVENANT_PAGE=1 COVENANT_LOG_LEVEL=x";
    let settings = load(b"databases.a.url = 'mysql://u@h/a'", variables).unwrap();
    assert_eq!(Vec::from_iter(settings.process.databases.keys()), ["b"]);
    assert_eq!(
        settings.origin("databases.b.url"),
        "environment COVENANT_DATABASES"
    );
    assert_eq!(settings.ignored.len(), 3, "{:?}", settings.ignored);
}

#[test]
fn a_wrong_key_of_the_process_is_explained_and_shows_no_password() {
    for (file, expected) in [
        ("[database.orders]", "`databases`"),
        (
            "[databases]\norders = 'mysql://u:s3cret@h/d'",
            "a table such as [databases.orders]",
        ),
        (
            "[databases.a]\npassword = 's3cret'",
            "unknown field `password`, expected one of `url`",
        ),
        ("[databases.a]", "databases.a needs either url or url_file"),
        (
            "[databases.'a b']\nurl = 'mysql://u@h/d'",
            "the database name \"a b\"",
        ),
        ("init = true", "line 1 (\"init = true\")"),
        ("init = 'once'", "needs a database"),
        ("init = 'once'\netcd.create = true", "remove cluster.create"),
        ("page.listen = '7480'", "page.listen"),
        ("page.participants = ['a']", "page.participants"),
        ("agents.shared_with = ['1']", "agents.shared_with"),
        ("agents.idle_check_period_ms = 4999", "give 5000 to 60000"),
        ("agents.max_attestation_age_ms = 1001", "give 0 to 1000"),
    ] {
        let message = load(file.as_bytes(), "").unwrap_err();
        assert!(
            message.contains(expected) && !message.contains("s3cret"),
            "{file}: {message}"
        );
    }
}

#[test]
fn a_placeholder_that_stays_literal_gets_a_warning() {
    let warnings = |file: &str, variables| load(file.as_bytes(), variables).unwrap().warnings();
    assert_eq!(warnings("name = '{host}'", ""), [""; 0]);
    for (file, variables) in [
        ("data_dir = '/var/{hostname}'", ""),
        ("data_dir = '/var/${HOSTNAME}'", ""),
        ("", "COVENANT_DATA_DIR=/var/{host}"),
    ] {
        let said = warnings(file, variables).concat();
        assert!(
            said.starts_with("data_dir is used with its braces, because only {host}"),
            "{said}"
        );
    }
}

#[test]
fn a_password_in_the_place_of_its_file_is_never_shown() {
    for password in ["hunter2", "xyzzy.plugh", "ab/cd+ef"] {
        for url in ["postgres://shop@db/orders", "mysql://shop@db/stock"] {
            let file = format!(
                "cluster.password_file = '{password}'\ndatabases.a = {{ url = '{url}', password_file = '{password}' }}"
            );
            let mut settings = load(file.as_bytes(), "").unwrap();
            let refusal = settings.process.databases["a"].open("a").err().unwrap().message;
            assert!(refusal.contains("not the secret itself"), "{refusal}");
            settings.mask().unwrap();
            let shown = refusal + &settings.to_toml().unwrap();
            assert!(
                !shown.contains(&password[..4]) && !shown.contains(&password[3..]),
                "{shown}"
            );
        }
    }
}
