//! Explains a missing privilege, with the GRANT that would cure it.

use deadpool_postgres::ClientWrapper as Connection;
use tokio_postgres::error::SqlState;

use crate::Error;
use crate::schema::COVENANT;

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
