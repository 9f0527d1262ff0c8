//! Explains a refused login or a missing privilege, with the GRANT that would cure it.

use deadpool_postgres::ClientWrapper as Connection;
use tokio_postgres::Config;
use tokio_postgres::error::SqlState;

use crate::Error;
use crate::error::{is_unavailable, said};
use crate::schema::COVENANT;

/// Classifies a failed login. `advice` says where to correct the password.
pub(crate) fn refused(config: &Config, error: tokio_postgres::Error, advice: String) -> Error {
    let (code, said) = (error.code().map_or("", SqlState::code), said(&error));
    // Match on the text, because PgBouncer uses one code for all its errors and the driver's have none.
    let says = |words: &[&str]| ["08P01", ""].contains(&code) && words.iter().any(|one| said.contains(one));
    let way = if code.is_empty() && says(&["password missing"]) {
        return Error::MissingPassword { way: advice };
    } else if code.starts_with("28") || says(&["authentication failed"]) {
        advice
    } else if code == SqlState::INSUFFICIENT_PRIVILEGE.code() {
        let user = config.get_user().unwrap_or("USER");
        let database = config.get_dbname().unwrap_or(user);
        format!("run as its owner: GRANT CONNECT ON DATABASE {database} TO {user}")
    } else if code == SqlState::INVALID_CATALOG_NAME.code()
        || says(&["no such", "unsupported startup parameter"])
        || (code.is_empty() && !is_unavailable(&error))
    {
        return Error::Address(error);
    } else {
        return Error::Database(error);
    };
    Error::NotAllowed { said, way }
}

/// Adds the missing GRANT to a privilege error. It rolls back the open transaction, so the start must then fail.
pub(crate) async fn explained(connection: &Connection, error: Error) -> Error {
    if !error.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
        return error;
    }
    let missing = "SELECT format('GRANT CREATE ON DATABASE %I TO %I', current_database(), current_user) \
                   WHERE NOT has_database_privilege(current_database(), 'CREATE') \
                   UNION ALL SELECT format('GRANT %I TO %I', pg_get_userbyid(nspowner), current_user) \
                   FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner \
                   WHERE nspname = $1 AND NOT pg_has_role(nspowner, 'USAGE') AND NOT r.rolsuper";
    let grants = async {
        connection.batch_execute("ROLLBACK").await?;
        connection.query(missing, &[&COVENANT.name]).await
    };
    let grants: Vec<String> = match grants.await {
        Ok(rows) => rows.iter().map(|row| row.get(0)).collect(),
        Err(_) => Vec::new(),
    };
    let way = if grants.is_empty() {
        "connect as the user that made its tables, or grant this one what is named".to_owned()
    } else {
        format!("run as a superuser: {}", grants.join("; "))
    };
    let said = error.to_string();
    Error::NotAllowed {
        said: said.trim_start_matches("PostgreSQL: ").to_owned(),
        way,
    }
}
