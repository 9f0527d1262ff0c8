//! Decides when a service's OAuth token is used, and when its issuer is asked for another.
//!
//! Issuers count tokens against a quota that other applications share, so neither a 401 nor a failure may cause a flood.

use std::time::{Duration, Instant};

use reqwest::header::HeaderValue;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause after a failure of the issuer, unless it asks for more.
const MAX_FAILURE_PAUSE: Duration = Duration::from_secs(60);
/// The longest pause between two tokens that the service refuses.
const MAX_REFUSAL_PAUSE: Duration = Duration::from_secs(600);
/// A token that is first refused at this age has expired or was revoked. It is replaced at once.
const WORKED: Duration = Duration::from_secs(60);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(86_400);

/// Why there is no token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct NoToken {
    pub(super) why: String,
    /// How much longer the issuer has asked to be left alone.
    pub(super) retry_after: Option<Duration>,
}

impl From<String> for NoToken {
    fn from(why: String) -> Self {
        Self {
            why,
            retry_after: None,
        }
    }
}

struct Token {
    value: HeaderValue,
    asked: Instant,
    lifetime: Duration,
    is_refused: bool,
}

struct Failure {
    cause: NoToken,
    at: Instant,
}

#[derive(Default)]
pub(super) struct Renewal {
    token: Option<Token>,
    /// How old a refused token must be before it is replaced. Until then it is used, as a 401 may concern only one path.
    refusal_pause: Duration,
    failure: Option<Failure>,
    failure_pause: Duration,
}

impl Renewal {
    /// What a try gets now. `None` if the issuer must be asked first.
    pub(super) fn answer(&self, now: Instant) -> Option<Result<HeaderValue, NoToken>> {
        let token = self.token.as_ref();
        if let Some(token) = token.filter(|token| now < token.asked + self.used_for(token)) {
            return Some(Ok(token.value.clone()));
        }
        let Failure { cause, at } = self.failure.as_ref()?;
        let waited = now.saturating_duration_since(*at);
        let asked_for = cause.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
        if waited >= asked_for.max(self.failure_pause) {
            return None;
        }
        let lasts = |token: &&Token| !token.is_refused && now < token.asked + token.lifetime;
        Some(
            token
                .filter(lasts)
                .map(|token| token.value.clone())
                .ok_or_else(|| NoToken {
                    why: cause.why.clone(),
                    retry_after: asked_for.checked_sub(waited),
                }),
        )
    }

    fn used_for(&self, token: &Token) -> Duration {
        // A tenth of the lifetime is left for the requests that use the token last.
        let usual = token.lifetime * 9 / 10;
        match token.is_refused {
            true => usual.min(self.refusal_pause),
            false => usual,
        }
    }

    /// Counts the question as failed until its answer comes, because the try that asks may end before that.
    pub(super) fn asking(&mut self, now: Instant) {
        self.failure_pause = (self.failure_pause * 2).clamp(FIRST_PAUSE, MAX_FAILURE_PAUSE);
        self.failed(now, "oauth.token_url did not answer in time".to_owned().into());
    }

    pub(super) fn failed(&mut self, at: Instant, cause: NoToken) {
        self.failure = Some(Failure { cause, at });
    }

    pub(super) fn got(&mut self, asked: Instant, value: HeaderValue, lifetime: Duration) {
        self.refusal_pause = match self.token.as_ref().is_some_and(|token| token.is_refused) {
            true => (self.refusal_pause * 2).clamp(FIRST_PAUSE, MAX_REFUSAL_PAUSE),
            false => Duration::ZERO,
        };
        (self.failure, self.failure_pause) = (None, Duration::ZERO);
        self.token = Some(Token {
            value,
            asked,
            lifetime,
            is_refused: false,
        });
    }

    /// Notes that the service has answered 401 to this token, unless that was replaced already.
    pub(super) fn refused(&mut self, now: Instant, value: &HeaderValue) {
        let Some(token) = self
            .token
            .as_mut()
            .filter(|one| one.value == *value && !one.is_refused)
        else {
            return;
        };
        token.is_refused = true;
        if now >= token.asked + WORKED {
            self.refusal_pause = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Makes one try each second, and returns the seconds in which the issuer was asked.
    fn questions(
        until: u64,
        issuer: impl Fn(u64) -> Result<(), NoToken>,
        is_401: fn(u64) -> bool,
    ) -> Vec<u64> {
        let (start, mut renewal, mut asked) = (Instant::now(), Renewal::default(), Vec::new());
        for second in 0..until {
            let now = start + seconds(second);
            if renewal.answer(now).is_none() {
                asked.push(second);
                renewal.asking(now);
                match issuer(second) {
                    Ok(()) => renewal.got(now, second.into(), DAY),
                    Err(cause) => renewal.failed(now, cause),
                }
            }
            if let (Ok(token), true) = (renewal.answer(now).unwrap(), is_401(second)) {
                renewal.refused(now, &token);
            }
        }
        asked
    }

    #[test]
    fn tokens_that_are_refused_are_replaced_ever_more_slowly() {
        assert_eq!(
            questions(2_400, |_| Ok(()), |_| true),
            [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 1_624, 2_224]
        );
        let among_successes = questions(2_400, |_| Ok(()), |second| second % 10 == 0);
        assert!(among_successes.len() <= 14, "{among_successes:?}");
    }

    #[test]
    fn a_token_that_has_worked_is_replaced_at_once() {
        let is_401 = |second| second < 200 || second % 300 == 50;
        assert_eq!(
            questions(1_000, |_| Ok(()), is_401),
            [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 351, 651, 951]
        );
    }

    #[test]
    fn a_failing_issuer_is_asked_ever_more_slowly_and_not_before_its_retry_after() {
        let failing = |retry_after| {
            let why = String::new();
            move |_| {
                Err(NoToken {
                    why: why.clone(),
                    retry_after,
                })
            }
        };
        assert_eq!(
            questions(200, failing(None), |_| false),
            [0, 1, 3, 7, 15, 31, 63, 123, 183]
        );
        assert_eq!(
            questions(200, failing(Some(seconds(90))), |_| false),
            [0, 90, 180]
        );
        assert_eq!(
            questions(86_401, failing(Some(Duration::MAX)), |_| false),
            [0, 86_400]
        );
    }

    #[test]
    fn a_token_is_used_to_its_end_if_it_cannot_be_renewed() {
        let (start, mut renewal) = (Instant::now(), Renewal::default());
        renewal.got(start, 7.into(), seconds(100));
        assert_eq!(renewal.answer(start + seconds(90)), None);
        let limited = |left| NoToken {
            why: "429".into(),
            retry_after: Some(seconds(left)),
        };
        renewal.asking(start + seconds(90));
        renewal.failed(start + seconds(90), limited(30));
        assert_eq!(renewal.answer(start + seconds(99)), Some(Ok(7.into())));
        assert_eq!(renewal.answer(start + seconds(100)), Some(Err(limited(20))));
    }
}
