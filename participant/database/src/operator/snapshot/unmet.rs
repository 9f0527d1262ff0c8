//! Asks a server whether it has what the objects of a dump need. It changes nothing.

use std::collections::BTreeSet;

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::servers::connection::Connection;
use crate::servers::need::Need;
use crate::{Database, Error};

/// Says for each need that is not met what is wrong, and what to do.
///
/// # Errors
/// If the server cannot be reached or refuses the login.
pub async fn unmet(
    name: &str,
    database: &Database,
    needs: &BTreeSet<Need>,
) -> Result<Vec<String>, super::Error> {
    let find = async {
        let (mut connection, mut found) = (database.connect().await?, Vec::new());
        for need in needs {
            found.extend(match &mut connection {
                Connection::Postgres(connection) => in_postgres(&connection.client, need).await?,
                Connection::MySql(link) => crate::servers::mysql::unmet(link, need).await?,
            });
        }
        connection.close().await;
        Ok(found)
    };
    find.await
        .map_err(|error| super::Error::Database(name.to_owned(), error))
}

async fn in_postgres(client: &Client, need: &Need) -> Result<Option<String>, Error> {
    let ask = async |sql: &str, name: &String| {
        let row = client.query_opt(sql, &[name]).await?;
        Ok::<Option<bool>, Error>(row.map(|row| row.get(0)))
    };
    Ok(match need {
        Need::Extension(name) => {
            let is_certain = "SELECT installed_version IS NOT NULL OR current_setting('is_superuser')::bool \
                FROM pg_available_extensions WHERE name = $1";
            match ask(is_certain, name).await? {
                None => Some(format!(
                    "the server lacks the extension {name:?}; install its package"
                )),
                Some(false) if is_forbidden(client, name).await? => Some(format!(
                    "the login cannot create the extension {name:?}; restore as a superuser"
                )),
                Some(_) => None,
            }
        }
        Need::Tablespace(name) => {
            let may_use = "SELECT has_tablespace_privilege(t.oid, 'CREATE') OR t.oid = dattablespace \
                FROM pg_tablespace t, pg_database WHERE spcname = $1 AND datname = current_database()";
            match ask(may_use, name).await? {
                None => Some(format!("the server lacks the tablespace {name:?}; create it")),
                Some(false) => Some(format!(
                    "the login cannot use the tablespace {name:?}; grant it CREATE there"
                )),
                Some(true) => None,
            }
        }
        Need::Owner(name) => {
            let may_give = "SELECT pg_has_role(oid, 'MEMBER') FROM pg_roles WHERE rolname = $1";
            let is_member = ask(may_give, name).await?;
            (is_member == Some(false)).then(|| format!("the login cannot give objects to {name:?}; restore as a member of that role, or as a superuser"))
        }
        Need::ConstraintsEnabled => {
            let find = "SELECT string_agg(DISTINCT tgrelid::regclass::text, ', ') FROM pg_trigger \
                WHERE tgisinternal AND tgconstraint <> 0 AND tgenabled = 'D'";
            let tables: Option<String> = client.query_one(find, &[]).await?.get(0);
            tables.map(|tables| {
                format!("constraints of {tables} are disabled; run ALTER TABLE with ENABLE TRIGGER ALL")
            })
        }
        _ => None,
    })
}

/// Hosted servers have rules of their own for extensions, so only an attempt can tell.
async fn is_forbidden(client: &Client, extension: &str) -> Result<bool, Error> {
    let attempt = format!(
        "BEGIN; CREATE EXTENSION \"{}\" CASCADE",
        extension.replace('"', "\"\"")
    );
    let created = client.batch_execute(&attempt).await;
    client.batch_execute("ROLLBACK").await?;
    Ok(created.is_err_and(|error| error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)))
}
