//! Connection options, and access to the store that they name.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use idem::postgres::PostgresStore;
use idem::redis::RedisStoreBuilder;
use idem::{Engine, Policy, RedisStore, SqliteStore};
use redis::{ConnectionAddr, ConnectionInfo};
use sqlx::postgres::{PgConnectOptions, PgPool, PgPoolOptions};

use crate::error::{Error, Exit};
use crate::input;
use crate::output::Output;

/// Redis pipelines concurrent requests on one connection, and SQLite runs them in one transaction.
const CONCURRENCY: usize = 128;

const ONLY_REDIS: &str =
    "--prefix, --seeds, --sentinels, --tls-*, --allow-* and their environment variables only apply to Redis";

#[derive(clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// The store: a redis, rediss or postgres URL, or sqlite:PATH
    ///
    /// For a cluster, name any node. Prefer the variable if the URL contains a password, because other users can see a
    /// process's arguments.
    #[arg(long, global = true, env = "IDEM_URL", hide_env_values = true)]
    url: Option<String>,
    /// The time limit for each request
    ///
    /// `idem doctor` also has fixed overall limits, and opening a locked SQLite file waits for up to ten seconds.
    #[arg(long, global = true, default_value = "10s", value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    redis: RedisOptions,
}

#[derive(clap::Args, Default, PartialEq)]
#[command(next_help_heading = "Redis")]
struct RedisOptions {
    /// The service's key prefix, which is "idem" by default
    ///
    /// Without this option, `ls` and `stats` exit with 3 if the default prefix has no record at all, and so does
    /// `resolve --from` with empty input. `resolve --expect absent` does so if the prefix has no record of that
    /// operation. Set it to `idem` to confirm the default. Every command of a pipeline needs the same prefix, so
    /// export the variable there.
    #[arg(long, global = true, env = "IDEM_PREFIX")]
    prefix: Option<String>,
    /// Other cluster nodes to try, separated by commas
    #[arg(long, global = true, env = "IDEM_SEEDS", hide_env_values = true, value_name = "URLS", value_delimiter = ',')]
    seeds: Vec<String>,
    /// Sentinels, separated by commas. The host in --url is then the name of the primary
    ///
    /// For the primary "mymaster", pass `--url redis://mymaster`. This cannot be combined with --seeds.
    #[arg(long, global = true, env = "IDEM_SENTINELS", hide_env_values = true, value_name = "URLS")]
    #[arg(value_delimiter = ',')]
    sentinels: Vec<String>,
    /// Root certificates to trust instead of the system's (PEM)
    #[arg(long, global = true, env = "IDEM_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// A client certificate (PEM)
    #[arg(long, global = true, env = "IDEM_TLS_CERT", value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// The private key of the client certificate (PEM)
    #[arg(long, global = true, env = "IDEM_TLS_KEY", value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// A certificate name to accept from servers that are reached by IP address
    #[arg(long, global = true, env = "IDEM_TLS_SERVER_NAME", value_name = "NAME")]
    tls_server_name: Option<String>,
    #[arg(skip)]
    allowances: Allowances,
}

/// The options with which a service lifts a refusal of its Redis store.
#[derive(clap::Args, Clone, Copy, Default, PartialEq)]
#[command(about = None, long_about = None)]
pub(crate) struct Allowances {
    /// On Redis: the service's store has `allow_eviction`
    #[arg(long)]
    allow_eviction: bool,
    /// On Redis: the service's store has `allow_data_loss`
    #[arg(long)]
    allow_data_loss: bool,
}

impl Connection {
    pub(crate) fn with(mut self, allowances: Allowances) -> Self {
        self.redis.allowances = allowances;
        self
    }

    /// Validates the options, and prints any warnings about them. The first request connects.
    pub(crate) fn open(&self, out: &Output) -> Result<Backend, Error> {
        let backend = self.open_quietly()?;
        out.warn(&backend.warnings);
        Ok(backend)
    }

    /// Like [`open`](Self::open), but leaves the warnings to the caller.
    pub(crate) fn open_quietly(&self) -> Result<Backend, Error> {
        let url = self.url.as_deref().map(str::trim).filter(|url| !url.is_empty());
        let url = url.ok_or_else(|| Exit::Usage.because("no store given: pass --url or set IDEM_URL"))?;
        let mut postgres = None;
        let mut sqlite = None;
        let mut assumes_prefix = false;
        let (builder, location, warnings) = if url.starts_with("postgres://") || url.starts_with("postgresql://") {
            let pool = self.postgres(url)?;
            let store = PostgresStore::new(&pool);
            let location = postgres_location(&store, &pool);
            postgres = Some(pool.connect_options());
            (Engine::builder(store), location, Vec::new())
        } else if let Some(path) = url.strip_prefix("sqlite:") {
            // sqlx and most other tools write sqlite://PATH.
            let path = path.strip_prefix("//").unwrap_or(path);
            sqlite = Some(PathBuf::from(path));
            (Engine::builder(self.sqlite(path)?), url.to_owned(), Vec::new())
        } else if !url.contains(":/") {
            return Err(
                Exit::Usage.because("--url: expected a URL such as redis://HOST or postgres://HOST/DB, or sqlite:PATH")
            );
        } else {
            let store = self.redis.store(url)?;
            assumes_prefix = self.redis.prefix.is_none();
            let others = self.redis.seeds.iter().chain(&self.redis.sentinels).map(String::as_str);
            let warnings = redis_warnings(&store, others.chain([url]));
            (Engine::builder(store), self.redis.location(url), warnings)
        };
        // Input is limited when it is read.
        let builder = builder.policy(Policy::new().max_result(usize::MAX)).store_timeout(self.timeout);
        let engine = builder.build().map_err(|error| Error::usage("--timeout", error))?;
        Ok(Backend { engine, location, warnings, postgres, sqlite, timeout: self.timeout, assumes_prefix })
    }

    fn sqlite(&self, path: &str) -> Result<SqliteStore, Error> {
        if self.redis != RedisOptions::default() {
            return Err(Exit::Usage.because(ONLY_REDIS));
        }
        if path.contains('?') && !Path::new(path).exists() {
            return Err(Exit::Usage.because("--url: sqlite:PATH takes no parameters"));
        }
        Ok(SqliteStore::open_existing(path)?)
    }

    fn postgres(&self, url: &str) -> Result<PgPool, Error> {
        if self.redis != RedisOptions::default() {
            let advice = "for TLS with Postgres, add sslmode and sslrootcert to the URL";
            return Err(Exit::Usage.because(format!("{ONLY_REDIS}; {advice}")));
        }
        check_url("--url", url)?;
        check_postgres_parameters(url)?;
        let mut options: PgConnectOptions = url.parse().map_err(|error| Error::usage("--url", error))?;
        // pgbouncer would pass named statements on to its next client, and it rejects `extra_float_digits` by default.
        if !url.contains("statement-cache-capacity=") {
            options = options.statement_cache_capacity(0);
        }
        Ok(PgPoolOptions::new().connect_lazy_with(options.extra_float_digits(None)))
    }
}

/// Names the database of `store`, which was created from `pool`, without its credentials.
fn postgres_location(store: &PostgresStore, pool: &PgPool) -> String {
    let options = pool.connect_options();
    let database = options.get_database().unwrap_or(options.get_username());
    let settings = options.get_options().map_or_default(|settings| format!(" ({settings})"));
    format!("postgres://{}/{database}{settings}", store.address())
}

/// Returns the warnings about a store and its `urls`. A service opts into `#insecure` when it is compiled, whereas this
/// command always honors it, so only the command warns about it.
pub(crate) fn redis_warnings<'a>(store: &RedisStore, urls: impl IntoIterator<Item = &'a str>) -> Vec<&'static str> {
    const INSECURE: &str = "a Redis URL ends in #insecure, so the server's certificate is not verified";
    let is_insecure = |info: ConnectionInfo| matches!(info.addr(), ConnectionAddr::TcpTls { insecure: true, .. });
    let mut warnings = store.warnings().to_vec();
    if urls.into_iter().any(|url| url.parse().is_ok_and(is_insecure)) {
        warnings.push(INSECURE);
    }
    warnings
}

/// An unescaped delimiter would turn part of a password into a host or a database name, which errors do show.
pub(crate) fn check_url(option: &str, url: &str) -> Result<(), Error> {
    let Some((_, rest)) = url.split_once(":/") else {
        return Err(Exit::Usage.because(format!("{option}: expected a URL such as redis://HOST or postgres://HOST/DB")));
    };
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if authority.contains(':') && tail.contains('@') {
        return Err(
            Exit::Usage.because(format!("{option}: percent-encode @, /, ? and # in credentials and parameters"))
        );
    }
    Ok(())
}

/// sqlx ignores unknown parameters, so a typo could select the wrong schema or skip certificate verification.
fn check_postgres_parameters(url: &str) -> Result<(), Error> {
    const NAMES: &str = "host, hostaddr, port, dbname, user, password, sslmode, sslrootcert, sslcert, sslkey, \
                         application_name, statement-cache-capacity, options";
    const ALIASES: [&str; 5] = ["ssl-mode", "ssl-root-cert", "ssl-ca", "ssl-cert", "ssl-key"];
    let is_unknown = |parameter: &str| {
        let name = parameter.split('=').next().unwrap_or_default();
        let brackets = [("options[", "]"), ("options%5B", "%5D"), ("options%5b", "%5d")];
        let is_setting = brackets.iter().any(|&(start, end)| name.starts_with(start) && name.ends_with(end));
        !is_setting && NAMES.split(", ").chain(ALIASES).all(|known| known != name)
    };
    let query = url.split_once('?').map_or("", |(_, query)| query);
    let Some(index) = query.split('&').filter(|parameter| !parameter.is_empty()).position(is_unknown) else {
        return Ok(());
    };
    // Omit the name, which could be the rest of a password with an unescaped `&`.
    let number = index + 1;
    Err(Exit::Usage
        .because(format!("--url: parameter {number} is not supported; expected {NAMES} or options[SETTING]")))
}

impl RedisOptions {
    /// Describes the store without the URL's credentials.
    fn location(&self, url: &str) -> String {
        let (address, query) = url.split_once('?').unwrap_or((url, ""));
        let address = match (address.split_once("://"), address.rsplit_once('@')) {
            (Some((scheme, _)), Some((_, host))) => format!("{scheme}://{host}"),
            _ => address.to_owned(),
        };
        // Only the URL of a Unix socket selects its database with a parameter.
        let database = query.split('&').find(|parameter| parameter.starts_with("db=") && address.contains("unix:/"));
        let database = database.map_or_default(|database| format!("?{database}"));
        format!("{address}{database} (prefix {})", self.prefix.as_deref().unwrap_or("idem"))
    }

    fn store(&self, url: &str) -> Result<RedisStore, Error> {
        check_url("--url", url)?;
        self.seeds.iter().try_for_each(|url| check_url("--seeds", url))?;
        self.sentinels.iter().try_for_each(|url| check_url("--sentinels", url))?;
        if !self.seeds.is_empty() && !self.sentinels.is_empty() {
            return Err(Exit::Usage.because("--seeds and --sentinels cannot be combined"));
        }
        let roots = self.tls_ca.as_deref().map(|path| input::text_file("--tls-ca", path)).transpose()?;
        let client = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => {
                Some((input::text_file("--tls-cert", certificate)?, input::text_file("--tls-key", key)?))
            }
            (None, None) => None,
            _ => return Err(Exit::Usage.because("--tls-cert and --tls-key must be given together")),
        };
        let build = || {
            let mut builder = if !self.sentinels.is_empty() {
                RedisStoreBuilder::from_sentinels(&self.sentinels, url)?
            } else if !self.seeds.is_empty() {
                RedisStoreBuilder::from_seeds(std::iter::once(url).chain(self.seeds.iter().map(String::as_str)))?
            } else {
                RedisStoreBuilder::from_url(url)?
            };
            if let Some(prefix) = &self.prefix {
                builder = builder.prefix(prefix);
            }
            if let Some(roots) = roots {
                builder = builder.root_certificates(roots);
            }
            if let Some((certificate, key)) = client {
                builder = builder.client_certificate(certificate, key);
            }
            if let Some(name) = &self.tls_server_name {
                builder = builder.tls_server_name(name);
            }
            if self.allowances.allow_eviction {
                builder = builder.allow_eviction();
            }
            if self.allowances.allow_data_loss {
                builder = builder.allow_data_loss();
            }
            builder.build()
        };
        build().map_err(|error| Error::usage("invalid connection options", error))
    }
}

pub(crate) struct Backend {
    pub(crate) engine: Engine,
    /// The server and the part of it that holds the records.
    pub(crate) location: String,
    /// The likely mistakes in the URLs and the prefix.
    pub(crate) warnings: Vec<&'static str>,
    /// How to connect, if the store is Postgres.
    pub(crate) postgres: Option<Arc<PgConnectOptions>>,
    /// The file, if the store is SQLite.
    pub(crate) sqlite: Option<PathBuf>,
    /// The time limit for each request.
    pub(crate) timeout: Duration,
    /// Whether the store is Redis, and the operator has not named a prefix.
    pub(crate) assumes_prefix: bool,
}

impl Backend {
    pub(crate) fn is_postgres(&self) -> bool {
        self.postgres.is_some()
    }

    /// Returns how many requests may be in flight at once.
    pub(crate) fn concurrency(&self) -> usize {
        // On Postgres, each request needs a connection, and an operator's role may be limited to a few.
        if self.is_postgres() { 1 } else { CONCURRENCY }
    }

    pub(crate) async fn warn_if_replica(&self, out: &Output) -> Result<(), Error> {
        if self.engine.is_replica().await? {
            out.remark(&self.replica_message());
        }
        Ok(())
    }

    pub(crate) async fn require_primary(&self) -> Result<(), Error> {
        if self.engine.is_replica().await? { Err(Exit::Failure.because(self.replica_message())) } else { Ok(()) }
    }

    fn replica_message(&self) -> String {
        format!("{} is a replica, where records may be stale or missing; connect to its primary", self.location)
    }
}
