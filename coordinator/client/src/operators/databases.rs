//! The operator's calls of DatabaseService: the databases, their branches, and the admin command for one branch.

use std::time::Duration;

use covenant_proto::v1::database_service_client::DatabaseServiceClient;
use covenant_proto::v1::{
    Database, DatabaseBranch, ListDatabaseBranchesRequest, ListDatabaseBranchesResponse,
    ListDatabasesRequest, ResolveDatabaseBranchRequest, ResolveDatabaseBranchResponse,
};
use tonic::Code;
use tonic::transport::Channel;

use super::Operators;
use crate::link::bounded;
use crate::{Error, MAX_RESPONSE_BYTES, RefusalKind};

impl Operators {
    /// The databases whose agents have reported since the coordinator's start, sorted by name.
    ///
    /// The list is empty if the caller's role may not list them.
    /// [`Operators::list_databases`] returns that as an error.
    pub async fn databases(&self, timeout: Duration) -> Result<Vec<Database>, Error> {
        or_none(self.list_databases(timeout).await)
    }

    /// Like [`Operators::databases`], for a caller that must tell an empty list from one that it could not read.
    pub async fn list_databases(&self, timeout: Duration) -> Result<Vec<Database>, Error> {
        let call = async |to, until| {
            service(to)
                .list_databases(bounded(ListDatabasesRequest {}, until))
                .await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner().databases)
    }

    /// One page of the databases' prepared transactions, and of their committed branches that need an operator.
    pub async fn database_branches(
        &self,
        request: &ListDatabaseBranchesRequest,
        timeout: Duration,
    ) -> Result<ListDatabaseBranchesResponse, Error> {
        let call = async |to, until| {
            service(to)
                .list_database_branches(bounded(request.clone(), until))
                .await
        };
        Ok(self.link.ask(timeout, call).await?.into_inner())
    }

    /// All pages of [`Operators::database_branches`]; an agent reports at most 1,000 branches. An empty `database` or
    /// `transaction_id` matches all. The list is empty in the same cases as that of [`Operators::databases`].
    pub async fn all_database_branches(
        &self,
        database: &str,
        transaction_id: &str,
        timeout: Duration,
    ) -> Result<Vec<DatabaseBranch>, Error> {
        let mut request = ListDatabaseBranchesRequest {
            database: database.to_owned(),
            transaction_id: transaction_id.to_owned(),
            page_size: 1_000,
            page_token: String::new(),
        };
        let mut all = Vec::new();
        loop {
            let page = or_none(self.database_branches(&request, timeout).await)?;
            all.extend(page.branches);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Decides a database's branch manually or dismisses its report. With `validate_only`, returns what it would do.
    ///
    /// # Errors
    /// As [`Operators::operate`].
    pub async fn resolve_database_branch(
        &self,
        request: &ResolveDatabaseBranchRequest,
        timeout: Duration,
    ) -> Result<ResolveDatabaseBranchResponse, Error> {
        let call = async |to, until| {
            service(to)
                .resolve_database_branch(bounded(request.clone(), until))
                .await
        };
        Ok(self.link.order(timeout, call).await?.into_inner())
    }
}

/// Turns "not for this role" into an empty answer.
pub(super) fn or_none<T: Default>(answer: Result<T, Error>) -> Result<T, Error> {
    match answer {
        Err(Error::Refused(refusal)) if refusal.kind == RefusalKind::Other(Code::PermissionDenied) => {
            Ok(T::default())
        }
        other => other,
    }
}

fn service(channel: Channel) -> DatabaseServiceClient<Channel> {
    DatabaseServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}
