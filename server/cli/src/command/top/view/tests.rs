//! Draws the view at several sizes and presses keys.

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::style::Modifier;

use super::super::test_cluster::{TestNode, load_with_hot_key, no_answer, poll_result};
use super::*;

const NOW: Duration = Duration::from_secs(100);

fn three_nodes() -> Vec<TestNode> {
    [1, 2, 3].map(|id| TestNode::new(id).applied(100)).to_vec()
}

fn view_of(results: impl IntoIterator<Item = PollResult>) -> View {
    let mut view = View::new("10.0.0.1:7400".to_owned());
    results.into_iter().for_each(|result| {
        let at = result.at;
        view.update(result, at);
    });
    view
}

fn draw(view: &mut View, width: u16, height: u16) -> Terminal<TestBackend> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| view.draw(frame, NOW)).unwrap();
    terminal
}

fn draw_text(view: &mut View, width: u16, height: u16) -> String {
    draw(view, width, height).backend().to_string()
}

/// Whether the first character of `part` is dimmed.
fn is_dim(view: &mut View, part: &str) -> bool {
    let terminal = draw(view, 160, 40);
    let buffer = terminal.backend().buffer();
    let line = |y: u16| (0..160).map(|x| buffer[(x, y)].symbol()).collect::<String>();
    let y = (0..40).find(|y| line(*y).contains(part)).expect(part);
    let x = u16::try_from(line(y).find(part).unwrap()).unwrap();
    buffer[(x, y)].modifier.contains(Modifier::DIM)
}

fn press(view: &mut View, code: KeyCode) -> KeyAction {
    view.handle_key(KeyEvent::new(code, KeyModifiers::NONE))
}

#[test]
fn all_parts_are_shown() {
    let faster = [1, 2, 3].map(|id| TestNode::new(id).applied(150));
    let mut view = view_of([poll_result(1, &three_nodes()), poll_result(3, &faster)]);
    let text = draw_text(&mut view, 160, 40);
    for part in [
        "1 node may fail.",
        "keys 0  memory 0 B",
        "reads/s 0.0",
        "nodes up 3/3",
        "shards led 2/2",
        "entries/s 50",
        "sessions 30",
        "messages queued 300",
        "bytes 75.0 KiB",
        "moves 1",
        "nodes (3)",
        "10.0.0.2:7400",
        "rack-3",
        "64.0 MiB",
        "1 h 0 min",
        "shards (2)",
        "3/3",
        "gateway-1",
        "1234",
        "1 -> 4",
        "node 4 does not answer",
        "alarm: Moving shard 1 has stalled",
        "777",
        "90 %",
        "cart:7",
        "10.0.2.1:5000 at node 1: 70 %",
        "redis 10.0.2.1 shop",
        "250 ms",
        "q quit",
        "space pause",
    ] {
        assert!(text.contains(part), "{part} is missing:\n{text}");
    }
}

#[test]
fn a_store_without_a_messenger_shows_nothing_of_it() {
    let nodes = [1, 2, 3].map(|id| TestNode::new(id).applied(0));
    let result = PollResult { gateways: Ok(Vec::new()), ..poll_result(1, &nodes) };
    let text = draw_text(&mut view_of([result]), 160, 40);
    assert!(text.contains("keys") && text.contains("writes/s"), "{text}");
    assert!(["gateway", "message", "session"].iter().all(|word| !text.contains(word)), "{text}");
}

#[test]
fn the_load_names_the_nodes_that_it_lacks_and_its_keys_stay_text() {
    let mut load = load_with_hot_key("a\u{202e}b");
    load.silent_node_ids.push(3);
    let result = PollResult { load: Some(Ok(load)), ..poll_result(1, &three_nodes()) };
    let text = draw_text(&mut view_of([result]), 160, 40);
    for part in ["it does not answer", "a\u{fffd}b"] {
        assert!(text.contains(part), "{part} is missing:\n{text}");
    }
}

#[test]
fn a_total_rate_without_some_shards_is_a_lower_bound() {
    let mut view = view_of([poll_result(1, &three_nodes()), poll_result(2, &three_nodes())]);
    assert!(draw_text(&mut view, 120, 40).contains("entries/s 0.0"));
    view.rates.shards.remove(&1);
    assert!(draw_text(&mut view, 120, 40).contains("entries/s ≥ 0.0"));
    view.rates.shards.clear();
    assert!(draw_text(&mut view, 120, 40).contains("entries/s -"));
}

#[test]
fn a_narrow_terminal_shows_fewer_columns_and_no_cut_figures() {
    let mut view = view_of([poll_result(1, &three_nodes())]);
    let text = draw_text(&mut view, 43, 24);
    assert!(text.contains("1     active  2      2         0.0         \""), "{text}");
    assert!(!text.contains("64.0") && !text.contains("rack"), "{text}");
    assert!(text.contains("messages queued 200") && !text.contains("bytes 50"), "{text}");
    let text = draw_text(&mut view, 36, 24);
    assert!(text.contains("replicas  read…") && text.contains("2         0.0  \""), "{text}");
    assert!(
        !draw_text(&mut view, 34, 24).contains("rea…"),
        "too few characters of that column would be left"
    );
    assert!(draw_text(&mut view, 60, 24).contains("node 4 does no…"));
}

#[test]
fn any_size_can_be_drawn() {
    let sizes = [(1, 1), (20, 5), (1, 40), (200, 1), (3, 4), (80, 24), (300, 100)];
    for nodes in [vec![], three_nodes(), three_nodes().into_iter().map(TestNode::silent).collect()]
    {
        for results in
            [vec![], vec![poll_result(1, &nodes)], vec![poll_result(1, &nodes), no_answer(2)]]
        {
            let mut view = view_of(results);
            for (width, height) in sizes {
                for _ in Pane::ALL {
                    press(&mut view, KeyCode::End);
                    press(&mut view, KeyCode::Tab);
                    draw(&mut view, width, height);
                }
            }
        }
    }
}

#[test]
fn the_view_adapts_to_the_size_of_the_terminal() {
    let mut view = view_of([poll_result(1, &three_nodes())]);
    let mut terminal = draw(&mut view, 80, 24);
    for (width, height) in [(20, 5), (1, 1), (120, 40)] {
        terminal.backend_mut().resize(width, height);
        terminal.draw(|frame| view.draw(frame, NOW)).unwrap();
    }
    assert!(terminal.backend().to_string().contains("nodes up 3/3"));
}

#[test]
fn if_the_store_does_not_answer_its_last_figures_are_dimmed() {
    let mut never = view_of([no_answer(1)]);
    let text = draw_text(&mut never, 120, 40);
    assert!(text.contains("error: no answer from 10.0.0.1:7400, retrying"), "{text}");
    assert!(text.contains("connection refused"), "{text}");
    let mut view = view_of([poll_result(90, &three_nodes()), no_answer(95)]);
    let text = draw_text(&mut view, 120, 40);
    assert!(text.contains("figures are 10 s old"), "{text}");
    assert!(text.contains("messages queued 200"), "{text}");
    for part in ["nodes up", "10.0.0.1:7400 ", "gateway-1", "1 -> 4"] {
        assert!(is_dim(&mut view, part), "{part}:\n{text}");
    }
    view.update(poll_result(99, &three_nodes()), NOW);
    assert!(!draw_text(&mut view, 120, 40).contains("error:"), "the store answers again");
}

#[test]
fn a_silent_node_is_dimmed_and_causes_an_alarm() {
    let mut nodes = three_nodes();
    let first = poll_result(1, &nodes);
    nodes[2] = nodes[2].clone().silent();
    let mut view = view_of([first, poll_result(2, &nodes)]);
    let text = draw_text(&mut view, 120, 40);
    assert!(text.contains("nodes up 2/3") && text.contains("active, unreachable"), "{text}");
    assert!(text.contains("alarm: Node 3 does not answer"), "{text}");
    assert!(text.contains("2/3") && text.contains("shards led 2/2"), "{text}");
    assert!(is_dim(&mut view, "active, unreachable"));
    assert!(!is_dim(&mut view, "rack-1"));
}

#[test]
fn keys_quit_pause_and_select_panes() {
    let mut view = view_of([poll_result(1, &three_nodes())]);
    assert_eq!(press(&mut view, KeyCode::Char('q')), KeyAction::Quit);
    assert_eq!(press(&mut view, KeyCode::Esc), KeyAction::Quit);
    let ctrl_c = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    assert_eq!(view.handle_key(ctrl_c), KeyAction::Quit);
    assert_eq!(press(&mut view, KeyCode::Char('c')), KeyAction::Continue);

    assert_eq!(press(&mut view, KeyCode::Char(' ')), KeyAction::Continue);
    view.update(no_answer(2), NOW);
    let text = draw_text(&mut view, 120, 40);
    assert!(text.contains("paused") && !text.contains("error:"), "{text}");
    press(&mut view, KeyCode::Char(' '));
    view.update(no_answer(3), NOW);
    assert!(draw_text(&mut view, 120, 40).contains("error:"));

    for (key, selected) in [('s', 1), ('g', 2), ('m', 3), ('b', 4), ('c', 5), ('n', 0)] {
        press(&mut view, KeyCode::Char(key));
        assert_eq!(view.selected_pane, selected);
    }
    press(&mut view, KeyCode::BackTab);
    assert_eq!(view.selected_pane, 5);
    press(&mut view, KeyCode::Tab);
    assert_eq!(view.selected_pane, 0);
}

#[test]
fn a_pane_with_more_rows_than_lines_scrolls() {
    let nodes: Vec<TestNode> = (1..=30).map(TestNode::new).collect();
    let mut view = view_of([poll_result(1, &nodes)]);
    // 10 rows fit: 18 lines minus 5 for the header, 1 for the footer, and 2 above the rows.
    assert!(draw_text(&mut view, 100, 18).contains("nodes (1-10 of 30)"));
    press(&mut view, KeyCode::Down);
    assert!(draw_text(&mut view, 100, 18).contains("nodes (2-11 of 30)"));
    press(&mut view, KeyCode::PageDown);
    assert!(draw_text(&mut view, 100, 18).contains("nodes (12-21 of 30)"));
    press(&mut view, KeyCode::End);
    press(&mut view, KeyCode::Down);
    assert!(draw_text(&mut view, 100, 18).contains("nodes (21-30 of 30)"), "not past the last row");
    press(&mut view, KeyCode::PageUp);
    press(&mut view, KeyCode::Home);
    press(&mut view, KeyCode::Up);
    assert!(
        draw_text(&mut view, 100, 18).contains("nodes (1-10 of 30)"),
        "not before the first row"
    );
}

#[test]
fn the_selected_pane_gets_its_lines_first() {
    assert_eq!(pane_heights(40, [5, 18, 4, 3], 0), [5, 18, 4, 3]);
    assert_eq!(pane_heights(20, [5, 18, 4, 3], 0), [5, 15, 0, 0]);
    assert_eq!(pane_heights(20, [5, 18, 4, 3], 3), [5, 12, 0, 3]);
    assert_eq!(pane_heights(7, [5, 18, 4, 3], 0), [5, 0, 0, 0], "a pane without rows is useless");
    assert_eq!(pane_heights(1, [5, 18, 4, 3], 2), [0, 0, 1, 0]);
    assert_eq!(pane_heights(0, [5, 18, 4, 3], 1), [0, 0, 0, 0]);
}
