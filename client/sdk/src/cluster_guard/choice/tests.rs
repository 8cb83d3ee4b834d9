use AddressAnswer::{Busy, NoCluster, Removed, Silent, Unavailable};

use super::{rules::OUTAGE_PATIENCE, *};

const ADDRESSES: [&str; 3] = ["a:1", "b:1", "c:1"];

fn ids(cluster: &str) -> ClusterIds {
    ClusterIds { cluster: cluster.to_owned(), system: String::new() }
}

fn member(cluster: &str) -> AddressAnswer {
    AddressAnswer::Member(ids(cluster))
}

fn cell(cluster: &str, system: &str) -> AddressAnswer {
    AddressAnswer::Member(ClusterIds { system: system.to_owned(), ..ids(cluster) })
}

fn new_choice() -> ClusterChoice {
    ClusterChoice::new(&ADDRESSES.map(str::to_owned))
}

fn name_answers(answers: impl IntoIterator<Item = AddressAnswer>) -> SurveyAnswers {
    ADDRESSES.map(str::to_owned).into_iter().zip(answers).collect()
}

/// Returns the cluster that is chosen after a whole survey.
fn survey(choice: &mut ClusterChoice, answers: [AddressAnswer; 3]) -> Option<String> {
    survey_at(choice, answers, Instant::now())
}

fn survey_at(
    choice: &mut ClusterChoice,
    answers: [AddressAnswer; 3],
    asked_at: Instant,
) -> Option<String> {
    let answers = name_answers(answers);
    for (address, answer) in &answers {
        choice.record(address, answer.clone());
    }
    choice.choose_first(&answers, 0);
    choice.finish_survey(&answers, asked_at);
    choice.own.as_ref().map(|own| own.cluster.clone())
}

fn follow(choice: &mut ClusterChoice, cluster: &str, members: &[&str]) {
    let map = ShardMapResponse { cluster_id: cluster.to_owned(), ..Default::default() };
    choice.follow_map(&map, members.iter().map(|it| (*it).to_owned()).collect());
}

#[test]
fn a_starting_client_takes_the_cluster_of_most_addresses_that_answer() {
    for (answers, expected) in [
        ([member("y"), member("x"), member("x")], Some("x")),
        ([Silent, NoCluster, member("x")], Some("x")),
        ([Removed(ids("x")), member("y"), member("x")], Some("x")),
        ([Silent, NoCluster, Busy], None),
    ] {
        let mut choice = new_choice();
        assert_eq!(survey(&mut choice, answers).as_deref(), expected);
        assert_eq!(choice.tie(), None);
    }
}

#[test]
fn a_client_chooses_once_no_awaited_answer_could_change_the_result() {
    let mut choice = new_choice();
    choice.choose_first(&name_answers([member("x")]), 2);
    choice.choose_first(&name_answers([member("x"), member("y")]), 1);
    assert_eq!((&choice.own, choice.tie()), (&None, None));
    choice.choose_first(&name_answers([member("x"), member("x")]), 1);
    assert_eq!(choice.own, Some(ids("x")));
}

#[test]
fn a_tie_is_refused_by_name_until_it_ends() {
    let mut choice = new_choice();
    assert_eq!(survey(&mut choice, [member("x"), member("y"), Silent]), None);
    assert!(choice.tie().unwrap().contains("cluster x at a:1, cluster y at b:1"));
    assert!(matches!(choice.judge("c:1"), AddressVerdict::Refused { needs_survey: true, .. }));
    assert_eq!(survey(&mut choice, [member("x"), member("y"), member("y")]).unwrap(), "y");
    assert_eq!(choice.judge("c:1"), AddressVerdict::Usable);
}

#[test]
fn another_cell_of_the_system_is_not_foreign() {
    let mut choice = new_choice();
    assert!(survey(&mut choice, [cell("x", "x"), cell("y", "x"), cell("z", "x")]).is_some());
    assert_eq!(choice.report().members, ADDRESSES);
    assert_eq!(choice.explain_foreign_addresses(), None);
    assert_eq!(survey(&mut new_choice(), [cell("x", "x"), cell("y", "y"), Silent]), None);
}

#[test]
fn a_foreign_address_is_named_and_not_taken_in_a_short_outage() {
    let mut choice = new_choice();
    survey(&mut choice, [member("x"), Silent, Silent]);
    assert_eq!(survey(&mut choice, [member("x"), member("y"), member("y")]).unwrap(), "x");
    let alarm = choice.explain_foreign_addresses().unwrap();
    assert!(
        alarm.contains("is cluster x") && alarm.contains("cluster y at b:1 and c:1"),
        "{alarm}"
    );
    assert_eq!(survey(&mut choice, [Silent, member("y"), member("y")]).unwrap(), "x");
    survey(&mut choice, [member("x"), Silent, Silent]);
    assert_eq!(choice.explain_foreign_addresses(), None);
}

#[test]
fn a_client_follows_a_restore_only_when_no_old_node_answers() {
    for (answers, expected) in [
        ([member("new"), Silent, NoCluster], "new"),
        ([member("new"), Silent, Removed(ids("old"))], "new"),
        ([member("new"), member("new"), member("old")], "old"),
        ([member("new"), Silent, member("")], "old"),
        ([member("new"), Silent, Busy], "old"),
        ([member("new"), member("other"), Silent], "old"),
    ] {
        let mut choice = new_choice();
        survey(&mut choice, [member("old"), member("old"), member("old")]);
        assert_eq!(survey(&mut choice, answers.clone()).unwrap(), expected, "{answers:?}");
    }
}

#[test]
fn a_client_returns_to_its_first_cluster_once_that_serves_and_the_second_is_gone() {
    let mut choice = new_choice();
    survey(&mut choice, [member("old"), member("old"), member("old")]);
    follow(&mut choice, "old", &ADDRESSES);
    survey(&mut choice, [member("new"), Silent, Silent]);
    follow(&mut choice, "new", &["a:1"]);
    assert_eq!(survey(&mut choice, [member("new"), member("old"), member("old")]).unwrap(), "new");
    assert_eq!(survey(&mut choice, [Silent, Unavailable(ids("old")), Silent]).unwrap(), "new");
    assert_eq!(survey(&mut choice, [Silent, member("old"), member("old")]).unwrap(), "old");
}

#[test]
fn a_client_returns_to_members_that_are_not_its_seeds() {
    let mut choice = ClusterChoice::new(&["a:1".to_owned()]);
    choice.record("a:1", member("old"));
    follow(&mut choice, "old", &ADDRESSES);
    survey(&mut choice, [member("new"), Silent, Silent]);
    follow(&mut choice, "new", &["a:1"]);
    assert!(choice.may_have_successor());
    survey(&mut choice, [member("new"), member("old"), member("old")]);
    assert_eq!(choice.explain_foreign_addresses(), None, "no setting names these addresses");
    assert_eq!(survey(&mut choice, [Silent, member("old"), member("old")]).unwrap(), "old");
    let last_map = ShardMapResponse { cluster_id: "new".to_owned(), ..Default::default() };
    assert_eq!(choice.list_successor_addresses(&last_map), ["b:1", "c:1"]);
}

#[test]
fn an_outage_counts_from_the_last_survey_that_found_service() {
    let outage = || [Unavailable(ids("x")), member("y"), member("y")];
    let start = Instant::now();
    let mut choice = new_choice();
    survey_at(&mut choice, [member("x"), Silent, Silent], start);
    survey_at(&mut choice, outage(), start);
    assert_eq!(choice.survey_interval(), OUTAGE_SURVEY_INTERVAL);
    survey_at(&mut choice, [member("x"), member("y"), member("y")], start + OUTAGE_PATIENCE);
    assert_eq!(choice.survey_interval(), SURVEY_INTERVAL);
    assert_eq!(survey_at(&mut choice, outage(), start + 2 * OUTAGE_PATIENCE).unwrap(), "x");
    assert_eq!(survey_at(&mut choice, outage(), start + 3 * OUTAGE_PATIENCE).unwrap(), "y");
}

#[test]
fn an_outage_without_another_cluster_causes_no_surveys() {
    let mut choice = new_choice();
    survey(&mut choice, [Unavailable(ids("x")), Silent, Silent]);
    assert!(!choice.needs_regular_surveys() && !choice.may_have_successor());
}

#[test]
fn an_address_that_the_cluster_has_given_up_leads_to_no_replacement() {
    let mut choice = new_choice();
    survey(&mut choice, [member("x"), member("x"), member("x")]);
    follow(&mut choice, "x", &ADDRESSES);
    follow(&mut choice, "x", &["b:1", "c:1"]);
    assert_eq!(survey(&mut choice, [member("y"), Silent, Silent]).unwrap(), "x");
}

#[test]
fn a_removed_node_is_skipped_and_reported() {
    let mut choice = new_choice();
    survey(&mut choice, [Removed(ids("x")), member("x"), Silent]);
    assert_eq!(ADDRESSES.map(|address| choice.is_skipped(address)), [true, false, false]);
    let report = choice.report();
    assert_eq!((report.removed, report.members), (vec!["a:1".into()], vec!["b:1".into()]));
}
