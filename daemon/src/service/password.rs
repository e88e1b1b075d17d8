// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks the password of a user who wants to change it.

use std::time::Duration;

use sha_crypt::ShaCrypt;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use unum_api::account::Password;
use unum_api::failure::Failure;
use unum_state::accounts::PasswordHash;
use yescrypt::{PasswordVerifier, Yescrypt};

/// Pause before the answer to a wrong password, so that nobody finds one by trying.
const WRONG: Duration = Duration::from_secs(2);
/// Longest wait for the checks of others.
const TURN_IN: Duration = Duration::from_secs(20);

/// One check at a time: each keeps a processor busy.
static TURN: Mutex<()> = Mutex::const_new(());

/// Whether a hash in the format of crypt(5) takes a usual amount of time and memory to compare. A hash says itself how much, and its
/// user could choose it so that it stops every machine on which somebody asks for the password.
pub(super) fn is_cheap(hash: &str) -> bool {
    /// Digits of yescrypt, from 0.
    const DIGITS: &str = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// Debian chooses `j9T`: the second digit is the logarithm of the time, and the third one that of the memory.
    const MOST: [char; 2] = ['B', 'T'];
    const MAX_ROUNDS: u32 = 200_000;
    let mut parts = hash.split('$').skip(1);
    match (parts.next(), parts.next()) {
        (Some("y"), Some(cost)) => {
            let most = MOST.map(|digit| DIGITS.find(digit));
            let mut digits = cost.chars();
            let is_usual = digits.next() == Some('j') && cost.len() == 3;
            is_usual
                && digits
                    .zip(most)
                    .all(|(d, most)| DIGITS.find(d).is_some_and(|d| Some(d) <= most))
        }
        (Some("5" | "6"), Some(cost)) => match cost.strip_prefix("rounds=") {
            Some(rounds) => rounds.parse().is_ok_and(|rounds: u32| rounds <= MAX_ROUNDS),
            None => true,
        },
        _ => false,
    }
}

/// Whether a hash in the format of crypt(5) is that of this password. None if the kind of the hash is not known here.
fn is_right(password: &Password, hash: &PasswordHash) -> Option<bool> {
    let (password, hash) = (password.0.as_bytes(), hash.0.as_str());
    if !is_cheap(hash) {
        return None;
    }
    match hash.split('$').nth(1)? {
        "y" => Some(Yescrypt::default().verify_password(password, hash).is_ok()),
        "5" | "6" => Some(ShaCrypt::default().verify_password(password, hash).is_ok()),
        _ => None,
    }
}

/// Checks that this is the password with that hash.
///
/// # Errors
/// `wrong-password`, `unknown-hash`, or that too many others want to know the same.
pub(super) async fn check(password: Password, hash: PasswordHash) -> Result<(), Failure> {
    let busy = || Failure::Unavailable("too many passwords are being checked".to_owned());
    let turn = timeout(TURN_IN, TURN.lock()).await.map_err(|_| busy())?;
    let found = spawn_blocking(move || is_right(&password, &hash)).await;
    drop(turn);
    match found.map_err(|_| busy())? {
        Some(true) => Ok(()),
        Some(false) => {
            sleep(WRONG).await;
            Err(Failure::declined(
                "wrong-password",
                "this is not the present password",
            ))
        }
        None => Err(Failure::declined(
            "unknown-hash",
            "the present password has an old format: an administrator has to set a new one",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are those of crypt(3) of Debian.
    #[test]
    fn passwords_are_compared_with_the_hashes_of_the_c_library() {
        let of_c = [
            (
                "secret ä",
                "$y$j9T$AKE/GqeGtZ5uKpQ4TZVaf1$TpCCKyXLSBESPHhpxH9ilL.fll51yuCeJhLsbuhPsY7",
            ),
            (
                "secret ä",
                "$6$abcdefgh12345678$7CWs20YpgS9Tlr6Bu.rcQka0qTpUuqpnupFFub88z2D/W25nYGZdjok/D/HltVKWgKJRa6KforQjF1WZs5i/a1",
            ),
            (
                "secret ä",
                "$5$abcdefgh12345678$Li05sXtOPurBOwuHh2H013t5qzmeUxjEKvnvEDMXSh8",
            ),
        ];
        let right = |password: &str, hash: &str| {
            is_right(
                &Password(password.to_owned()),
                &PasswordHash(hash.to_owned()),
            )
        };
        for (password, hash) in of_c {
            assert_eq!(right(password, hash), Some(true), "{hash}");
            assert_eq!(right("secret a", hash), Some(false), "{hash}");
        }
        for unknown in ["", "*", "!", "$", "$1$salt$hash", "plain", "$y$"] {
            assert_eq!(right("plain", unknown), None, "{unknown}");
        }
        assert_eq!(right("", "$y$j9T$"), Some(false));
    }

    #[test]
    fn hashes_that_would_take_all_memory_or_time_are_not_compared() {
        let rest = "AKE/GqeGtZ5uKpQ4TZVaf1$TpCCKyXLSBESPHhpxH9ilL.fll51yuCeJhLsbuhPsY7";
        for cheap in ["y$j9T", "y$j75", "y$jBT", "6$rounds=5000", "5$salt"] {
            assert!(is_cheap(&format!("${cheap}${rest}")), "{cheap}");
        }
        for dear in [
            "y$jjT",
            "y$jCT",
            "y$j9U",
            "y$j9z",
            "y$j9T1",
            "y$k9T",
            "y$j9",
            "6$rounds=999999999",
            "6$rounds=x",
        ] {
            assert!(!is_cheap(&format!("${dear}${rest}")), "{dear}");
        }
    }
}
