//! Chooses the members of a batch, without clocks or I/O.

/// A batch of 30 claims holds 61 advisory locks, which is within the 64 that Postgres budgets per connection by default.
const MAX_MEMBERS: usize = 30;
/// Small enough that the batches of all connections together cross a slow link within the store timeout.
const MAX_BYTES: usize = 32 << 10;

/// What the choice depends on. `R` identifies a tokio runtime.
pub(super) struct Candidate<'a, R> {
    pub(super) key: &'a [u8],
    pub(super) bytes: usize,
    pub(super) runtime: R,
}

/// Returns whether a request of `bytes` fits in a batch.
pub(super) fn may_share(bytes: usize) -> bool {
    bytes <= MAX_BYTES
}

/// Returns the tickets of the followers of `leader`. `waiting` has the requests of the leader's priority, oldest first.
pub(super) fn choose<'a, T, R: PartialEq>(
    leader: &Candidate<'a, R>,
    waiting: impl IntoIterator<Item = (T, Candidate<'a, R>)>,
) -> Vec<T> {
    let mut followers = Vec::new();
    let mut keys = vec![leader.key];
    let mut bytes = leader.bytes;
    for (ticket, candidate) in waiting {
        // The batch runs on the leader's runtime. If that is blocked, it must not stall the calls of another one.
        if candidate.runtime != leader.runtime {
            continue;
        }
        // A row's version is the ID of the transaction that wrote it. Two writes of one key in a transaction would
        // have the same version, so a swap that is based on the first could overwrite the second.
        if keys.contains(&candidate.key) {
            continue;
        }
        bytes += candidate.bytes;
        if keys.len() == MAX_MEMBERS || bytes > MAX_BYTES {
            break;
        }
        keys.push(candidate.key);
        followers.push(ticket);
    }
    followers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(key: &str, bytes: usize) -> Candidate<'_, u8> {
        Candidate { key: key.as_bytes(), bytes, runtime: 0 }
    }

    fn followers<'a>(leader: &Candidate<'a, u8>, waiting: impl IntoIterator<Item = Candidate<'a, u8>>) -> Vec<usize> {
        choose(leader, waiting.into_iter().enumerate())
    }

    fn keys() -> Vec<String> {
        (0..100).map(|number| number.to_string()).collect()
    }

    #[test]
    fn a_leader_takes_the_29_oldest_requests() {
        let keys = keys();
        let chosen = followers(&request("leader", 100), keys.iter().map(|key| request(key, 100)));
        assert_eq!(chosen, (0..29).collect::<Vec<_>>());
    }

    #[test]
    fn a_batch_has_one_request_per_key() {
        let waiting = ["a", "leader", "b", "a", "c"].map(|key| request(key, 100));
        assert_eq!(followers(&request("leader", 100), waiting), [0, 2, 4]);
    }

    #[test]
    fn a_batch_has_at_most_32_kib_including_its_leader() {
        let keys = keys();
        let chosen = followers(&request("leader", 4 << 10), keys.iter().map(|key| request(key, 4 << 10)));
        assert_eq!(chosen, (0..7).collect::<Vec<_>>());
    }

    #[test]
    fn the_requests_of_other_runtimes_are_skipped() {
        let waiting = [Candidate { runtime: 1, ..request("a", 100) }, request("a", 100), request("b", 100)];
        assert_eq!(followers(&request("leader", 100), waiting), [1, 2]);
    }

    #[test]
    fn a_request_above_32_kib_does_not_share() {
        assert!(may_share(32 << 10));
        assert!(!may_share((32 << 10) + 1));
    }
}
