//! Takes the flags that say where the configuration is, and lays the environment and the other flags over its file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use covenant_kit::secrets;

use super::databases::VARIABLE as DATABASES_VARIABLE;
use super::process;
use super::variables::{PREFIX, is_key};
use super::{Settings, refused};
use crate::exit::Failure;

/// Where the configuration of a coordinator comes from.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct ConfigArgs {
    /// A TOML file with any of the keys that `covenant config show` lists; the environment and flags override it.
    #[arg(long, value_name = "FILE", env = "COVENANT_CONFIG")]
    pub(super) config: Option<PathBuf>,
    /// The data directory, which must be on a disk (not tmpfs). If it is missing or empty, a new store is created.
    /// Default: covenant-data in the current directory, where a new store also needs `serve --init`.
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<String>,
    /// Keep the log in postgres://USER@HOST/DATABASE, or on etcd://HOST:PORT,HOST:PORT/PREFIX. --data-dir then holds
    /// this coordinator's replica. If several coordinators share a log, one owns it and the others are standbys. The
    /// configuration key is cluster.url.
    #[arg(long = "log", value_name = "URL")]
    pub(super) log_url: Option<String>,
    /// With --log: the URL at which others reach this coordinator. Default: the --listen address.
    #[arg(long, value_name = "URL")]
    pub(super) advertise: Option<String>,
    /// The coordinator's name in logs. Default: c1.
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// The address to listen on. Port 0 picks a free port, which the ready line reports. Default: 127.0.0.1:7400.
    #[arg(long, value_name = "ADDRESS", value_parser = crate::parse::listen_address)]
    pub(super) listen: Option<SocketAddr>,
    /// The HTTP address for /metrics, /livez and /readyz, or off. Port 0 picks a free port. Default: off.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) metrics_listen: Option<String>,
    /// Like --metrics-listen, but the file and the environment override it; for container images.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) default_metrics_listen: Option<String>,
    /// Where to send traces over OTLP/gRPC, such as http://127.0.0.1:4317, or off. Default: off.
    #[arg(long, value_name = "URL")]
    pub(super) otlp_endpoint: Option<String>,
    /// Accept clear-text connections from anybody. Use it to listen on an address other than loopback without TLS, or
    /// alongside TLS while clients migrate.
    #[arg(long, help_heading = "TLS")]
    pub(super) insecure: bool,
    #[command(flatten)]
    pub(super) process: process::Flags,
}

impl ConfigArgs {
    /// The configuration in force, checked against its bounds.
    pub(crate) fn load(&self) -> Result<Settings, Failure> {
        self.complete(self.file()?)
    }

    /// The first half of [`ConfigArgs::load`]: the defaults and the file. It never warns, so a log need not have started.
    pub(crate) fn file(&self) -> Result<Settings, Failure> {
        let mut settings = Settings::default();
        if let Some(text) = &self.default_metrics_listen {
            settings.set("metrics_listen", text, "flag --default-metrics-listen".to_owned())?;
        }
        if let Some(path) = &self.config {
            settings.read_file(path)?;
        }
        Ok(settings)
    }

    /// The second half: the environment and the flags.
    pub(crate) fn complete(&self, file: Settings) -> Result<Settings, Failure> {
        self.complete_with(file, &environment()).inspect(Settings::warn)
    }

    /// As [`ConfigArgs::load`], without the variable of the databases, which is a secret and must not end up in a saved file.
    pub(crate) fn load_to_show(&self) -> Result<Settings, Failure> {
        let mut variables = environment();
        variables.remove(DATABASES_VARIABLE);
        self.complete_with(self.file()?, &variables)
            .inspect(Settings::warn)
    }

    /// The table `[cluster]` of this file and the environment, for the log at `url`.
    pub(crate) fn cluster(config: Option<PathBuf>, url: &str) -> Result<covenant_cluster::Settings, Failure> {
        let args = Self {
            config,
            ..Self::default()
        };
        let mut config = args
            .override_config(args.file()?, &environment())
            .inspect(Settings::warn)?
            .config;
        // The file's login must not be sent to another store.
        let file = config.cluster.clone();
        url.clone_into(&mut config.cluster.url);
        let has_etcd_login = !file.is_on() && config.cluster.misplaced_key().is_some();
        let has_postgres = file.is_postgres() || config.cluster.is_postgres();
        if has_etcd_login || (file.is_on() && has_postgres && file.url != url) {
            config.cluster = covenant_cluster::Settings::default();
            url.clone_into(&mut config.cluster.url);
            config.cluster.insecure = file.insecure;
        }
        config.validate().map_err(refused)?;
        Ok(config.cluster)
    }

    pub(super) fn complete_with(
        &self,
        file: Settings,
        variables: &BTreeMap<String, String>,
    ) -> Result<Settings, Failure> {
        let mut settings = self.override_config(file, variables)?;
        self.process
            .apply(&mut settings.process, variables, &mut settings.origins)?;
        settings.process.validate(&settings.config).map_err(refused)?;
        Ok(settings)
    }

    fn override_config(
        &self,
        mut settings: Settings,
        variables: &BTreeMap<String, String>,
    ) -> Result<Settings, Failure> {
        if let Some((variable, endpoint)) = covenant_trace::Variables::new(variables.clone()).endpoint() {
            settings.set("otlp_endpoint", &endpoint, format!("environment {variable}"))?;
        }
        for (variable, text) in variables {
            if secrets::VARIABLES.contains(&variable.as_str()) || variable == secrets::CORE_DUMPS {
                continue;
            }
            if let Some(name) = variable.strip_prefix(PREFIX).filter(|name| is_key(name)) {
                settings.read_variable(name, text)?;
            }
        }
        let flags = [
            ("data_dir", &self.data_dir),
            ("name", &self.name),
            ("listen", &self.listen.map(|address| address.to_string())),
            ("metrics_listen", &self.metrics_listen),
            ("otlp_endpoint", &self.otlp_endpoint),
            ("insecure", &self.insecure.then(|| true.to_string())),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(key, given)| Some((key, given.clone()?)));
        for (key, text) in flags
            .chain(crate::tls::flags())
            .filter(|(key, _)| *key != "token_file")
        {
            settings.set(key, &text, format!("flag --{}", key.replace('_', "-")))?;
        }
        for (key, flag, given) in [
            ("cluster.url", "log", &self.log_url),
            ("cluster.advertise", "advertise", &self.advertise),
        ] {
            if let Some(text) = given {
                settings.set(key, text, format!("flag --{flag}"))?;
            }
        }
        match settings.config.validate() {
            Ok(()) => Ok(settings),
            Err(error) => Err(refused(format!("{error} (from: {})", settings.origin(error.key)))),
        }
    }
}

pub(super) fn environment() -> BTreeMap<String, String> {
    let variables = std::env::vars_os();
    let texts =
        variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.collect()
}
