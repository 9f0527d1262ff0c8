//! Decides whether a mail server's refusal concerns the recipient or this sender.
//!
//! The basic code does not tell. Postfix checks the client, the sender and the right to relay only at RCPT, and answers
//! 554 5.7.1 there. Exim and Amazon SES give no enhanced status code (RFC 3463). Gmail and Microsoft 365 report quotas as
//! permanent errors. So the stage, the enhanced code and the wording all count, and what they leave open is
//! [`Cause::Unexplained`].

use crate::attempt::Cause;

/// Subject and detail of the enhanced codes that concern one mailbox: it is unknown, disabled or full, has a malformed
/// address or a domain without mail, or its address is not ASCII.
const RECIPIENT_CODES: [&str; 9] = ["1.1", "1.2", "1.3", "1.4", "1.6", "1.10", "2.1", "2.2", "6.7"];
/// Those for the sender's address, the mail system, limits and the login. 1.90 is a daily limit of Microsoft 365.
const SENDER_CODES: [&str; 9] = ["1.7", "1.8", "1.90", "3.1", "3.2", "3.5", "4.5", "7.8", "7.9"];

const RECIPIENT_WORDS: &str = "no such user|user unknown|unknown user|unknown recipient|unknown local part|\
    mailbox unavailable|mailbox not found|mailbox full|mailbox is full|does not exist|invalid recipient|\
    unrouteable address|domain not found|illegal address|suppress";
const SENDER_WORDS: &str = "relay|sender|client host|helo|authenticat|log in|quota|limit|throttl|too many|exceeded|\
    not verified|not authorized|suspended|paused";
/// With these, even a mailbox's code concerns the sender: Microsoft 365 answers 5.2.2 when the sender's mailbox is full.
const OWN_MAILBOX_WORDS: &str =
    "storedrv.submission|sender address rejected|sender verify failed|relay limit";

/// The command that was refused. A refusal of an earlier one is always an outage.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Stage {
    Recipient,
    Data,
    /// The text of the mail, which the server may have taken if it does not answer.
    Text,
}

/// The cause of a reply with a code of 400 or more.
pub(crate) fn judge(stage: Stage, code: u16, text: &str) -> Cause {
    let text = text.to_lowercase();
    let enhanced = text
        .split_whitespace()
        .next()
        .and_then(|first| first.split_once('.'));
    let has_code = |codes: &[&str]| enhanced.is_some_and(|(_, rest)| codes.contains(&rest));
    // Replies repeat the address, which may contain any of the words.
    let words = Vec::from_iter(text.split_whitespace().filter(|word| !word.contains('@'))).join(" ");
    let says = |phrases: &str| phrases.split('|').any(|phrase| words.contains(phrase));
    let of_recipient = if code < 500 {
        Cause::Deferred
    } else {
        Cause::Refused
    };
    match code {
        // The server is closing the connection, or wants a login or TLS first.
        421 | 530 | 534 | 535 | 538 => Cause::Outage,
        _ if says(OWN_MAILBOX_WORDS) || has_code(&SENDER_CODES) => Cause::Restricted,
        _ if has_code(&RECIPIENT_CODES) => of_recipient,
        _ if says(SENDER_WORDS) => Cause::Restricted,
        // DATA names no recipient.
        _ if says(RECIPIENT_WORDS) && stage != Stage::Data => of_recipient,
        ..500 => Cause::Restricted,
        _ => Cause::Unexplained,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replies in the style of Postfix, Exim, Gmail, Microsoft 365 and Amazon SES.
    const REPLIES: &str = "\
Restricted Recipient 554 5.7.1 <a@b.c>: Relay access denied
Restricted Recipient 454 4.7.1 <a@b.c>: Relay access denied
Restricted Recipient 554 5.7.1 <unknown[192.0.2.1]>: Client host rejected: Access denied
Restricted Recipient 550 5.1.0 <bank@b.c>: Sender address rejected: User unknown in local recipient table
Restricted Recipient 504 5.5.2 <bank>: Helo command rejected: need fully-qualified hostname
Restricted Recipient 554 5.7.1 <a@b.c>: Recipient address rejected: You have exceeded your quota
Restricted Text 451 4.3.0 Error: queue file write error
Unexplained Recipient 554 5.7.1 <relay@b.c>: Recipient address rejected: Access denied
Refused Recipient 550 5.1.1 <a@b.c>: Recipient address rejected: User unknown in relay recipient table
Refused Recipient 556 5.1.10 <a@b.c>: Recipient address rejected: Domain b.c does not accept mail (nullMX)
Deferred Recipient 450 4.1.2 <a@b.c>: Recipient address rejected: Domain not found
Restricted Recipient 550 relay not permitted
Restricted Recipient 550 Verification failed for <bank@b.c> Unrouteable address Sender verify failed
Refused Recipient 550 Unrouteable address
Unexplained Recipient 550 Administrative prohibition
Restricted Data 550 5.4.5 Daily user sending limit exceeded.
Restricted Recipient 450 4.2.1 Peak SMTP relay limit exceeded for customer.
Deferred Recipient 452 4.2.2 The email account that you tried to reach is over quota.
Outage Recipient 421 4.7.0 Try again later, closing connection.
Restricted Text 550 5.1.8 Access denied, bad outbound sender
Restricted Text 550 5.2.252 Sender throttled due to continuous send as denied errors.
Restricted Text 554 5.2.2 mailbox full; STOREDRV.Submission.Exception:QuotaExceededException
Outage Recipient 530 5.7.57 Client not authenticated to send mail
Restricted Text 454 Throttling failure: Daily message quota exceeded
Restricted Text 554 Message rejected: Email address is not verified.
Refused Text 550 no such user";

    #[test]
    fn only_a_reply_that_blames_the_recipient_counts_against_the_message() {
        for line in REPLIES.lines() {
            let words = Vec::from_iter(line.splitn(4, ' '));
            let mut stages = [Stage::Recipient, Stage::Data, Stage::Text].into_iter();
            let stage = stages.find(|stage| format!("{stage:?}") == words[1]).unwrap();
            let cause = judge(stage, words[2].parse().unwrap(), words[3]);
            assert_eq!(format!("{cause:?}"), words[0], "{line}");
        }
    }
}
