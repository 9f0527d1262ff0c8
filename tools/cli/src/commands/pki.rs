//! `covenant pki`: issues, renews and revokes certificates and tokens. The work is done by `covenant-pki`.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};
use covenant_net::{Credentials, Files, Role};
use covenant_pki::{Authority, Error, Issued, Request};

use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse;

const COLUMNS: &[Column] = &[
    column("ROLE", "role"),
    column("NAME", "name"),
    column("KIND", "kind"),
    column("STATE", "state"),
    column("EXPIRES", "expires"),
    column("ALSO", "also"),
    column("HOSTS", "hosts"),
    column("SERIAL", "serial").wide(),
    column("AUTHORITY", "authority").wide(),
    column("DIRECTORY", "dir").wide(),
    column("DATABASES", "databases"),
];

#[derive(clap::Args)]
#[command(mut_arg("output", |output| output.global(true)), after_help = r#"Each identity gets a directory DIR/ROLE-NAME. Copy it to its machine and name it with --tls-dir; running processes read
changed files by themselves. DIR/authority holds the authority's keys: back it up, and copy it nowhere else.

Exit codes: 0 done; 2 an argument is wrong; 3 no such authority or identity; 5 no permission; 6 another step must come first.

Examples:
  covenant pki init
  covenant pki issue coordinator main --host bank.example.org
  covenant pki issue caller shop --database orders --database stock
  covenant pki issue viewer alice --token --lifetime 7d

With certificates from another authority, add a token or revoke a certificate in the servers' file `access` yourself:
  (umask 077; openssl rand -hex 32 > token)
  echo "token $(tr -d '\n' < token | sha256sum | cut -c-64) viewer alice $(date -ud +90days +%FT%TZ)" >> access
  echo "revoked $(openssl x509 -in lost.crt -noout -serial | cut -d= -f2)" >> access"#)]
pub(crate) struct Args {
    /// The directory of the authority and of all that it issues.
    #[arg(long, value_name = "DIR", default_value = "pki", global = true)]
    dir: PathBuf,
    #[command(flatten)]
    output: Output,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Create an authority that is valid for ten years. An existing one is kept.
    Init,
    /// Issue a certificate or a token.
    Issue(IssueArgs),
    /// Issue new certificates and tokens to one identity, or to all that are not revoked.
    ///
    /// An expired token is renewed only by its name. Hosts, roles, databases and lifetime stay. To change the lifetime, run `covenant pki issue ROLE NAME --lifetime DURATION`.
    Renew {
        /// The identity's role.
        #[arg(requires = "name")]
        role: Option<Role>,
        /// Its name.
        name: Option<String>,
    },
    /// Revoke every certificate and token of an identity.
    Revoke(Who),
    /// Replace the authority in three steps: `rotate`, `renew` and `rotate --finish`. Copy the directories to their
    /// machines after each step.
    Rotate {
        /// Stop trusting the old authority. Every machine must have its renewed certificate by now.
        #[arg(long)]
        finish: bool,
    },
    /// List authorities, certificates and tokens. A replaced credential stays valid until it expires.
    List,
}

#[derive(clap::Args)]
struct Who {
    /// coordinator, participant, consumer, caller, viewer, operator or monitor.
    role: Role,
    /// The name that appears in the audit log. A participant or consumer can act only under this name.
    name: String,
}

#[derive(clap::Args)]
struct IssueArgs {
    #[command(flatten)]
    who: Who,
    /// A DNS name or IP address at which clients reach it; repeatable. Coordinators, participants and consumers also get loopback.
    /// Without it, the hosts of the identity's last certificate are kept.
    #[arg(long, value_delimiter = ',')]
    host: Vec<String>,
    /// An additional role under the same name; may be repeated.
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    also: Vec<Role>,
    /// A database that this caller may use in its transactions; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    database: Vec<String>,
    /// How long it is valid, e.g. 30d or 12h; never longer than the authority.
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse::duration)]
    lifetime: Duration,
    /// Write a bearer token instead of a certificate, for a browser or a CI job.
    #[arg(long)]
    token: bool,
    /// Create the authority first if there is none, as `covenant pki init` does.
    #[arg(long)]
    init: bool,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let (rows, advice) = carry_out(args).map_err(|error| {
        let exit = match &error {
            Error::Invalid(_) => Exit::Usage,
            Error::NotFound(_) => Exit::NotFound,
            Error::File(_, why) if why.kind() == ErrorKind::PermissionDenied => Exit::NotAllowed,
            Error::File(..) | Error::Incomplete(_) | Error::WrongState(_) => Exit::WrongState,
            Error::Signing(_) => Exit::Internal,
        };
        Failure::new(exit, "PKI", error.to_string())
    })?;
    args.output
        .rows("credentials", COLUMNS, rows.iter().map(view), "")?;
    // Only a warning, so that a bad line added by hand does not block a revocation.
    if let Err(why) = Credentials::load(&Files::in_dir(&args.dir)) {
        say(&format!("warning: no process can start with {why}"));
    }
    say(&advice);
    Ok(Exit::Done)
}

/// Returns what to show, and what the user has to do next.
fn carry_out(Args { dir, verb, .. }: &Args) -> Result<(Vec<Issued>, String), Error> {
    let authority = match verb {
        Verb::Init | Verb::Issue(IssueArgs { init: true, .. }) => Authority::init(dir)?,
        _ => Authority::open(dir)?,
    };
    let dir = dir.display().to_string();
    let pki = format!("covenant pki {}", parse::option("--dir", &dir));
    let copy = format!("Copy each {dir}/ROLE-NAME to its machine, servers first. Nothing needs a restart.");
    // An error is ignored here. It recurs below, after the command has done what it can.
    let is_rotating = authority.authorities().is_ok_and(|all| all.len() > 1);
    Ok(match verb {
        Verb::Init => (
            authority.authorities()?,
            format!(
                "Keep {dir}/authority secret, and back it up.\nnext: {pki} issue coordinator main --host HOST"
            ),
        ),
        Verb::Issue(args) => issue(&authority, args, &dir, is_rotating)?,
        Verb::Renew { role, name } => {
            let finish = is_rotating
                .then(|| format!(" When every machine has its copy:\nnext: {pki} rotate --finish"));
            (
                authority.renew(role.zip(name.as_deref()))?,
                copy + &finish.unwrap_or_default(),
            )
        }
        Verb::Revoke(Who { role, name }) => (
            authority.revoke(*role, name)?,
            format!(
                "Copy {dir}/access into the --tls-dir of every machine: until then it still accepts {role} {name}."
            ),
        ),
        Verb::Rotate { finish } => {
            let advice = match finish {
                true if authority.finish_rotation()? => format!("The old authority is dropped. {copy}"),
                true => format!("There is no old authority to drop. {copy}"),
                false if authority.rotate()? => {
                    format!("{copy} When every machine has its copy:\nnext: {pki} renew")
                }
                false => format!("A rotation is already under way. {copy}\nnext: {pki} renew"),
            };
            (authority.authorities()?, advice)
        }
        Verb::List => {
            let advice = match is_rotating {
                true => {
                    format!("A rotation is under way: end it with `{pki} renew`, then `rotate --finish`.")
                }
                false => format!("Run `{pki} renew` before anything expires."),
            };
            ([authority.authorities()?, authority.list()?].concat(), advice)
        }
    })
}

fn issue(
    authority: &Authority,
    args: &IssueArgs,
    dir: &str,
    is_rotating: bool,
) -> Result<(Vec<Issued>, String), Error> {
    let earlier = authority.list().unwrap_or_default();
    let request = Request {
        hosts: args.host.clone(),
        also: args.also.clone(),
        lifetime: args.lifetime,
        token: args.token,
        ..Request::new(args.who.role, &args.who.name)
    };
    let issued = authority.issue_with_databases(&request, &args.database)?;
    let own = issued.dir.display();
    let mut advice =
        format!("Copy {own} to its machine, and name it there with --tls-dir or COVENANT_TLS_DIR.");
    if args.token {
        advice +=
            &format!("\nThe token is in {own}/token. Copy {dir}/access into the --tls-dir of every server.");
    } else if is_rotating {
        advice += &format!("\nThe new authority signed it: its peers need the current {dir}/ca.crt.");
    }
    if issued.hosts == ["localhost", "127.0.0.1", "::1"] {
        advice += "\nIt can serve only on loopback. If other machines call it, issue it again with --host.";
    }
    let last = earlier.iter().rfind(|one| one.dir == issued.dir);
    let (also, databases) = last
        .map(|one| (&one.also[..], &one.databases[..]))
        .unwrap_or_default();
    for (what, flag, before, now) in [
        ("role", "--also", also, &issued.also),
        ("database", "--database", databases, &issued.databases),
    ] {
        for name in before.iter().filter(|name| !now.contains(name)) {
            advice += &format!(
                "\nwarning: the {what} {name} was dropped; to keep it, add {flag} {name}. Earlier credentials have it \
                 until they expire or are revoked."
            );
        }
    }
    Ok((vec![issued], advice))
}

fn view(one: &Issued) -> Object {
    let states = [
        (one.revoked, "revoked"),
        (one.is_expired(), "expired"),
        (one.replaced, "replaced"),
    ];
    let state = states.into_iter().find_map(|(is, word)| is.then_some(word));
    // The audit names a token by the first 12 digits of its hash.
    let (kind, digits) = if one.token {
        ("token", 12)
    } else {
        ("certificate", 32)
    };
    Object::default()
        .with("role", &one.role)
        .with("name", &one.name)
        .with("kind", kind)
        .with("state", state.unwrap_or("valid"))
        .with("expires", parse::time_text(one.not_after.unsigned_abs() * 1_000))
        .with("also", &one.also)
        .with("hosts", &one.hosts)
        .with("serial", format!("{:.digits$}", one.serial))
        .with("authority", &one.authority)
        .with("dir", one.dir.to_string_lossy())
        .with("databases", &one.databases)
}
