//! Calls a participant's admin service, which works without a coordinator.

use std::time::Duration;

use covenant_client::{Error, Link, bounded};
use covenant_proto::v1::participant_admin_service_client::ParticipantAdminServiceClient;
use covenant_proto::v1::{
    ForgetBranchRequest, ForgetBranchResponse, ListBranchesRequest, ListBranchesResponse, LocalBranch,
    ResolveBranchRequest, ResolveBranchResponse,
};

use covenant_kit::READ_TIMEOUT;
use covenant_kit::exit::Failure;

/// How long a manual decision may take: the coordinator is given time to answer, and the record is forced.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// One page of the branches that wait for a decision or for FORGET.
pub async fn branches(link: &Link, page_size: u32, page_token: &str) -> Result<ListBranchesResponse, Error> {
    let request = ListBranchesRequest {
        page_size,
        page_token: page_token.to_owned(),
    };
    let call = async |to, until| {
        let mut stub = ParticipantAdminServiceClient::new(to);
        stub.list_branches(bounded(request.clone(), until)).await
    };
    Ok(link.ask(READ_TIMEOUT, call).await?.into_inner())
}

/// Fails if the participant at `url` is not called `name`. A participant without the admin service passes.
pub async fn check_name(link: &Link, name: &str, url: &str) -> Result<(), Failure> {
    match branches(link, 1, "").await {
        Ok(page) if page.participant != name => {
            let why = format!("{url} is {}, not {name}; correct --ledger", page.participant);
            Err(Failure::usage("OTHER_LEDGER", why))
        }
        Ok(_) | Err(Error::WrongServer { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// All branches that wait for a decision or for FORGET and match `is_it`.
pub async fn find(link: &Link, is_it: impl Fn(&LocalBranch) -> bool) -> Result<Vec<LocalBranch>, Error> {
    let (mut found, mut page_token) = (Vec::new(), String::new());
    loop {
        let page = branches(link, 1_000, &page_token).await?;
        found.extend(page.branches.into_iter().filter(&is_it));
        if page.next_page_token.is_empty() {
            return Ok(found);
        }
        page_token = page.next_page_token;
    }
}

/// Decides a branch manually. With `validate_only`, only checks that this is allowed.
pub async fn resolve(link: &Link, request: &ResolveBranchRequest) -> Result<ResolveBranchResponse, Error> {
    let call = async |to, until| {
        let mut stub = ParticipantAdminServiceClient::new(to);
        stub.resolve_branch(bounded(request.clone(), until)).await
    };
    Ok(link.order(RESOLVE_TIMEOUT, call).await?.into_inner())
}

/// Forgets a manual decision. With `validate_only`, only checks that this is allowed.
pub async fn forget(link: &Link, request: &ForgetBranchRequest) -> Result<ForgetBranchResponse, Error> {
    let call = async |to, until| {
        let mut stub = ParticipantAdminServiceClient::new(to);
        stub.forget_branch(bounded(request.clone(), until)).await
    };
    Ok(link.order(RESOLVE_TIMEOUT, call).await?.into_inner())
}
