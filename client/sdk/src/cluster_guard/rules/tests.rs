use super::*;

const ADDRESSES: [&str; 5] = ["a:1", "b:1", "c:1", "d:1", "e:1"];
const ALMOST: Duration = OUTAGE_PATIENCE.checked_sub(Duration::from_millis(1)).unwrap();

fn ids(cluster: char) -> ClusterIds {
    ClusterIds { cluster: cluster.to_ascii_lowercase().into(), system: String::new() }
}

/// One sign for each address. A capital letter is a member that serves, and a small one is a member
/// that does not. `-` is silent, and `!` is busy.
fn parse_answers(signs: &str) -> SurveyAnswers {
    let parse = |sign: char| match sign {
        '-' => AddressAnswer::Silent,
        '!' => AddressAnswer::Busy,
        'A'..='Z' => AddressAnswer::Member(ids(sign)),
        _ => AddressAnswer::Unavailable(ids(sign)),
    };
    ADDRESSES.map(str::to_owned).into_iter().zip(signs.chars().map(parse)).collect()
}

/// The client uses the cluster `x`. Its seeds are the first three addresses, and it remembers the
/// first `remembered` ones.
fn find_successor(signs: &str, remembered: usize, unserved_for: Duration) -> Option<ClusterIds> {
    let addresses = ADDRESSES.map(str::to_owned);
    let findings = SurveyFindings {
        own: &ids('x'),
        seeds: &addresses[..3],
        remembered: &addresses[..remembered].iter().cloned().collect(),
        answers: &parse_answers(signs),
    };
    findings.choose_successor(unserved_for)
}

#[test]
fn at_the_start_service_decides_only_a_tie() {
    for (signs, expected) in [("xY-", 'y'), ("Xyz", 'x'), ("xxY", 'x'), ("xxYy", 'y'), ("x--", 'x')]
    {
        let chosen = choose_first(&parse_answers(signs), 0);
        assert_eq!(chosen, FirstChoice::Cluster(ids(expected)), "{signs}");
    }
    for signs in ["XY-", "xy-", "XYz", "xxyyZ"] {
        assert!(matches!(choose_first(&parse_answers(signs), 0), FirstChoice::Tie(_)), "{signs}");
    }
}

#[test]
fn an_awaited_answer_may_be_of_a_cluster_that_serves() {
    for signs in ["X", "Xy", "XXy"] {
        assert_eq!(choose_first(&parse_answers(signs), 1), FirstChoice::TooEarly, "{signs}");
    }
}

#[test]
fn no_answers_take_a_client_from_a_cluster_that_may_serve() {
    let signs = ['-', '!', 'X', 'x', 'Y', 'y', 'Z'];
    for first in signs {
        for second in signs {
            for third in signs {
                for own in ['X', '!'] {
                    let all = String::from_iter([first, second, third, own]);
                    assert_eq!(find_successor(&all, 4, Duration::MAX), None, "{all}");
                }
            }
        }
    }
}

#[test]
fn a_cluster_that_is_gone_is_replaced_at_once_by_one_that_serves_at_a_remembered_address() {
    for (signs, remembered, expected) in [
        ("Y--", 1, Some('y')),
        ("zY-", 3, Some('y')),
        ("---Y", 4, Some('y')),
        ("-YY", 1, None),
        ("yy-", 3, None),
        ("YZ-", 3, None),
        ("YYx", 3, None),
    ] {
        assert_eq!(find_successor(signs, remembered, ALMOST), expected.map(ids), "{signs}");
    }
}

#[test]
fn after_an_outage_a_client_follows_a_cluster_that_serves_at_a_majority() {
    for (signs, expected) in [
        ("xYY", Some('y')),
        ("-YY", Some('y')),
        ("xYYxx", Some('y')),
        ("x-YYY", Some('y')),
        ("xY-", None),
        ("xYy", None),
        ("xYZ", None),
        ("x-YY", None),
    ] {
        assert_eq!(find_successor(signs, 1, ALMOST), None, "{signs}");
        assert_eq!(find_successor(signs, 1, OUTAGE_PATIENCE), expected.map(ids), "{signs}");
    }
}

#[test]
fn a_client_with_one_address_takes_whichever_cluster_is_there() {
    assert_eq!(find_successor("y", 1, Duration::ZERO), Some(ids('y')));
}
