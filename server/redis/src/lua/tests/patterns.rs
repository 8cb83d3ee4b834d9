//! Compares our functions for patterns with Lua's own.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{assert_values, echo};
use crate::{LuaScript, RespReply, ScriptInput};

/// Describes the results or the error of each function, for a string, a pattern and a replacement.
const DESCRIBE: &str = "
    local s, p, replacement, n = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
    local words = {}
    local function note(...)
      for i = 1, select('#', ...) do words[#words + 1] = tostring((select(i, ...))) end
      words[#words + 1] = ';'
      return (...)
    end
    note(pcall(string.find, s, p))
    note(pcall(string.find, s, p, n))
    note(pcall(string.find, s, p, n, true))
    note(pcall(string.match, s, p, n))
    note(pcall(string.gsub, s, p, replacement))
    note(pcall(string.gsub, s, p, replacement, n))
    note(pcall(string.gsub, s, p, function(...) return note(...) ~= 'a' and select('#', ...) end))
    note((pcall(string.gsub, s, p, function() end)) and s:gsub(p, {a = 'A', [2] = 2.5}, n))
    local next_match = s:gmatch(p)
    for i = 1, 4 do if not note(pcall(next_match)) then break end end
    return table.concat(words, ' ')";

const PATTERN_PARTS: &[&str] = &[
    "a", "a", "b", ".", ".", "*", "+", "-", "?", "(", ")", "()", "(a*)", "(.-)", "(.)", "[", "]",
    "^", "$", "%", "%a", "%A", "%c", "%d", "%l", "%p", "%s", "%S", "%u", "%w", "%x", "%z", "%1",
    "%2", "%0", "%b()", "%baa", "%b", "%f[a]", "%f[%W]", "%f", "[ab]", "[^a]", "[a-c]", "[]a]",
    "[a-]", "[%d-]", "[a-%%]", "\0",
];
const SUBJECT_PARTS: &[&str] =
    &["a", "a", "a", "b", "ab", "(", ")", "1", " ", "\x0b", "Z", "]", "-", "^", "%", "\0"];
const REPLACEMENT_PARTS: &[&str] = &["x", "%0", "%1", "%2", "%%", "%"];

fn draw(random: &mut SmallRng, parts: &[&str], max_count: usize) -> String {
    (0..random.random_range(0..=max_count)).map(|_| *parts.choose(random).unwrap()).collect()
}

#[test]
fn random_patterns_match_as_in_lua() {
    let lua = mlua::Lua::new();
    let original = lua.load(format!("local ARGV = ... {DESCRIBE}")).into_function().unwrap();
    let script = LuaScript::new(DESCRIBE.as_bytes());
    let mut random = SmallRng::seed_from_u64(1);
    for _ in 0..3000 {
        let words = vec![
            draw(&mut random, SUBJECT_PARTS, 8),
            draw(&mut random, PATTERN_PARTS, 4),
            draw(&mut random, REPLACEMENT_PARTS, 2),
            random.random_range(-4..8).to_string(),
        ];
        let expected: String = original.call(words.clone()).unwrap();
        let arguments = words.iter().map(|word| word.clone().into()).collect();
        let reply = script.run(&ScriptInput { arguments, ..ScriptInput::default() }, &mut echo);
        assert_eq!(reply, Ok(RespReply::text(expected)), "{words:?}");
    }
}

#[test]
fn long_strings_are_matched_and_replaced_whole() {
    assert_values(&[
        ("#('a'):rep(1e5):match('^(.-)$')", "100000"),
        ("('ab'):rep(3000):gsub('a', string.upper) == ('Ab'):rep(3000)", "true"),
        ("string.gsub(1231, 1, 9)", "9239 2"),
    ]);
}
