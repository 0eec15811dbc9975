//! The sandbox and its limits. `tests/differential` compares the API and the libraries with Valkey.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::*;

const LIMITS: Limits = Limits { steps: 500_000, memory: 8 << 20, depth: 64, deadline: None, kill: None, slice: None };

/// Replies with the arguments of each command, or with a prepared reply.
struct Echo(Option<Reply>);

impl Host for Echo {
    fn call(&mut self, args: &[&[u8]]) -> Result<Reply, Stop> {
        let echo = || Reply::Array(args.iter().map(|argument| Reply::bulk(argument.to_vec())).collect());
        Ok(self.0.clone().unwrap_or_else(echo))
    }

    fn is_allowed(&self, args: &[&[u8]]) -> Option<bool> {
        (args[0] == b"get").then_some(true)
    }
}

fn vm() -> Vm {
    Vm::new(|number, output| output.extend(number.to_string().bytes()))
}

fn run_with(vm: &mut Vm, source: &str, limits: &Limits, reply: Option<Reply>) -> Result<Reply, Error> {
    let program = Program::Script { sha: Sha::of(source.as_bytes()), source: source.as_bytes() };
    vm.run(&Invocation { program, keys: &[b"key"], arguments: &[b"a", b"b"], seed: 1, limits }, &mut Echo(reply))
}

fn run(vm: &mut Vm, source: &str) -> Result<Reply, Error> {
    run_with(vm, source, &Limits { steps: 10 * LIMITS.steps, ..LIMITS }, None)
}

#[track_caller]
fn assert_stopped(reason: Stop, sources: &[&str]) {
    let (mut vm, steps) = (vm(), if reason == Stop::Time { LIMITS.steps } else { u64::MAX });
    for source in sources {
        let catchers =
            ["BODY", "pcall(function() BODY end)", "xpcall(function() BODY end, function() while true do end end)"];
        let coroutines =
            ["coroutine.resume(coroutine.create(function() BODY end))", "pcall(coroutine.wrap(function() BODY end))"];
        for wrapper in catchers.into_iter().chain(coroutines) {
            let source = wrapper.replace("BODY", source);
            assert_eq!(
                run_with(&mut vm, &source, &Limits { steps, ..LIMITS }, None),
                Err(Error::Stopped(reason)),
                "{source}"
            );
        }
        assert_eq!(run(&mut vm, "return 1"), Ok(Reply::Integer(1)));
    }
}

#[test]
fn a_script_gets_its_keys_and_arguments_and_calls_the_host() {
    let reply = run(&mut vm(), "return redis.call('set', KEYS[1], ARGV[2], 1.5, 7)");
    assert_eq!(reply, Ok(Reply::Array(["set", "key", "b", "1.5", "7"].map(Reply::text).into())));
}

#[test]
fn a_call_takes_as_many_arguments_as_job_queues_unpack() {
    let source = "local t = {} for i = 1, N do t[i] = 'v' .. i end return #redis.call('rpush', unpack(t))";
    let mut vm = vm();
    assert_eq!(run(&mut vm, &source.replace('N', "7900")), Ok(Reply::Integer(7901)));
    for count in 7975..8001 {
        let result = run(&mut vm, &source.replace('N', &count.to_string()));
        assert!(result == Ok(Reply::Integer(count + 1)) || matches!(result, Err(Error::Failed(_))), "{result:?}");
    }
}

#[test]
fn a_script_sees_replies_in_the_protocol_that_it_chose() {
    let (mut vm, map) = (vm(), Reply::Map(vec![(Reply::text("f"), Reply::Double(1.5))]));
    let mut relay = |source| run_with(&mut vm, source, &LIMITS, Some(map.clone()));
    assert_eq!(relay("redis.setresp(3) return redis.call('x')"), Ok(map.clone()));
    assert_eq!(relay("return redis.call('x')"), Ok(Reply::Array(vec![Reply::text("f"), Reply::text("1.5")])));
}

#[test]
fn an_error_names_the_line_of_the_script() {
    let mut vm = vm();
    for (source, text) in [
        ("\nreturn redis.call('x')", "WRONGTYPE no script: on @user_script:2."),
        ("#!lua\nerror('x')", "ERR user_script:2: x script: on @user_script:2."),
        ("error({err = 'MY x'})", "MY x script: on @user_script:1."),
        (
            "table.insert(1, 1)",
            "ERR user_script:1: bad argument #1 to 'insert' (table expected, got number) script: on @user_script:1.",
        ),
        ("return (", "ERR Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'"),
    ] {
        let result = run_with(&mut vm, source, &LIMITS, Some(Reply::error("WRONGTYPE no")));
        assert_eq!(result, Err(Error::Failed(text.into())));
    }
}

#[test]
fn a_script_cannot_leave_the_sandbox_or_change_it() {
    let mut vm = vm();
    for name in ["io", "require", "dofile", "loadfile", "debug", "package", "getfenv", "setfenv", "newproxy", "print"] {
        let result = run(&mut vm, &format!("return loadstring('return {name}')()"));
        assert!(matches!(&result, Err(Error::Failed(text)) if text.contains("nonexistent global")), "{result:?}");
    }
    for source in [
        "x = 1",
        "redis.call = nil",
        "rawset(_G, 'x', 1)",
        "rawset(rawget(_G, 'string'), 'x', 1)",
        "table.insert(cjson, 1)",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index.len = nil",
        "os.execute('true')",
        "unpack({}, 0, 2 ^ 31 - 1)",
        "unpack({}, -2 ^ 31, 2 ^ 31 - 1)",
        "unpack({}, 2 ^ 32, 2 ^ 32 + 2 ^ 31 - 1)",
        "assert(loadstring(string.dump(function() end)))",
        "\x1bLua",
    ] {
        assert!(matches!(run(&mut vm, source), Err(Error::Failed(_))), "{source}");
    }
    run(&mut vm, "cjson.encode_number_precision(1)").expect("a setting");
    assert_eq!(run(&mut vm, "return cjson.encode(1.25)"), Ok(Reply::text("1.25")));
}

#[test]
fn endless_work_is_stopped_wherever_it_runs() {
    assert_stopped(
        Stop::Time,
        &[
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "local function f() return f() end f()",
            "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)",
            "string.find(string.rep('a', 100), string.rep('a*', 30) .. 'b')",
            "string.gsub('a', 'a', function() while true do end end)",
            "local t = {} for i = 1, 5e4 do t[i] = -i end table.sort(t)",
            "local t, s = {}, ('x'):rep(2e6) for i = 1, 255 do t[i] = s end table.sort(t)",
            "local t = {} for i = 1, 40 do t = {t, t} end cjson.encode(t)",
            "local t = {} for i = 1, 9 do t[i] = t end cmsgpack.pack(t)",
        ],
    );
}

#[test]
fn a_source_that_would_take_long_to_compile_is_refused() {
    let alternatives = |count| run(&mut vm(), &format!("local a return {} 1", "a or ".repeat(count)));
    assert_eq!(alternatives(1_000), Ok(Reply::Integer(1)));
    assert!(matches!(alternatives(10_001), Err(Error::Failed(text)) if text.contains("more than 10000")));
}

#[test]
fn endless_allocation_is_stopped() {
    assert_stopped(
        Stop::Memory,
        &[
            "local s = 'x' while true do s = s .. s end",
            "string.rep('x', 1e12)",
            "table.insert({}, -2 ^ 31, 1)",
            "table.insert({}, 2 ^ 31, 1)",
            "local s = string.rep('x', 1e6) string.gsub(s, '.', s)",
            "local s = string.rep('x', 3e6) redis.pcall(s, s, s)",
        ],
    );
    let result = run(&mut vm(), "local s = string.rep('x', 3e6) return {s, s, s}");
    assert_eq!(result, Err(Error::Stopped(Stop::Memory)));
    assert_eq!(run(&mut vm(), "return string.rep('', 1e15)"), Ok(Reply::text("")));
}

#[test]
fn a_script_may_fail_with_the_words_of_an_exhausted_limit() {
    for (source, text) in [
        ("error('not enough memory', 0)", "ERR not enough memory"),
        ("error('stack overflow')", "ERR user_script:1: stack overflow"),
        ("assert(false, 'stack overflow')", "ERR user_script:1: stack overflow"),
    ] {
        let result = run(&mut vm(), source);
        assert!(matches!(&result, Err(Error::Failed(error)) if error.starts_with(text)), "{source}: {result:?}");
    }
}

#[test]
fn endless_recursion_is_stopped() {
    assert_stopped(
        Stop::Recursion,
        &[
            "local function f() return 1 + f() end f()",
            "local function f() pcall(f) end f()",
            "local function f() coroutine.wrap(f)() end f()",
            "string.find(string.rep('a', 1e5), string.rep('a?', 1e5))",
        ],
    );
    assert_stopped(
        Stop::Depth,
        &[
            "local function f() string.gsub('a', 'a', f) end f()",
            "cjson.decode(string.rep('[', 1e5))",
            "cmsgpack.unpack(string.rep('\\145', 1e5))",
        ],
    );
}

#[test]
fn a_cyclic_result_ends_in_an_error_element() {
    let mut reply = run(&mut vm(), "local t = {} t[1] = t return t").expect("a reply");
    while let Reply::Array(mut elements) = reply {
        reply = elements.remove(0);
    }
    assert_eq!(reply, Reply::error("ERR reached lua stack limit"));
}

#[test]
fn the_deadline_and_the_kill_flag_stop_a_script() {
    let unlimited = Limits { steps: u64::MAX, ..LIMITS };
    let late = Limits { deadline: Some((|| Duration::from_secs(2), Duration::from_secs(1))), ..unlimited.clone() };
    let killed = Limits { kill: Some(Arc::new(AtomicBool::new(true))), ..unlimited };
    for (limits, reason) in [(late, Stop::Time), (killed, Stop::Killed)] {
        assert_eq!(run_with(&mut vm(), "while true do end", &limits, None), Err(Error::Stopped(reason)));
    }
}

#[test]
fn random_numbers_follow_from_the_seed() {
    let (mut vm, source) = (vm(), "return math.random(1e9)");
    assert_eq!(run(&mut vm, source), run(&mut vm, source));
    assert_eq!(run(&mut vm, "math.randomseed(1) return tostring(math.random())"), Ok(Reply::text("0.041630344484761")));
}

#[test]
fn a_library_that_one_vm_checked_runs_on_another() {
    let source = b"#!lua name=lib\nlocal function f(keys, args) return keys[1] .. string.upper(args[1]) end
        redis.register_function{function_name = 'F', callback = f, flags = {'no-writes'}}";
    let library = vm().check_library(source, DEFAULT_REDIS_VERSION, &LIMITS).expect("a valid library");
    assert_eq!(library.functions["f"].flags.names().collect::<Vec<_>>(), ["no-writes"]);
    let program = Program::Function { library: &library, name: "f" };
    let invocation = Invocation { program, keys: &[b"k"], arguments: &[b"a"], seed: 0, limits: &LIMITS };
    assert_eq!(vm().run(&invocation, &mut Echo(None)), Ok(Reply::text("kA")));
    let endless = vm().check_library(b"#!lua name=lib\nwhile true do end", DEFAULT_REDIS_VERSION, &LIMITS);
    assert_eq!(endless, Err(Error::Stopped(Stop::Time)));
}

/// Stops the run at a command named `stop`, and counts the pauses.
#[derive(Default)]
struct Impatient {
    pauses: usize,
}

impl Host for Impatient {
    fn call(&mut self, args: &[&[u8]]) -> Result<Reply, Stop> {
        if args[0] == b"stop" { Err(Stop::Host) } else { Ok(Reply::Integer(args.concat().len() as i64)) }
    }

    fn pause(&mut self) -> Result<(), Stop> {
        self.pauses += 1;
        Ok(())
    }

    fn is_allowed(&self, _: &[&[u8]]) -> Option<bool> {
        None
    }
}

impl Impatient {
    fn run(&mut self, vm: &mut Vm, program: Program<'_>, command: &str) -> Result<Reply, Error> {
        let slice = Some(Slice { steps: 10_000, time: Duration::MAX });
        let limits = &Limits { slice, ..LIMITS };
        vm.run(&Invocation { program, keys: &[], arguments: &[command.as_bytes()], seed: 1, limits }, self)
    }
}

#[test]
fn a_script_that_its_host_has_stopped_stays_compiled() {
    let (mut vm, mut host, source) = (vm(), Impatient::default(), b"return redis.call(ARGV[1])");
    let sha = Sha::of(source);
    assert_eq!(host.run(&mut vm, Program::Script { sha, source }, "stop"), Err(Error::Stopped(Stop::Host)));
    assert_eq!(host.run(&mut vm, Program::Script { sha, source: b"not Lua" }, "get"), Ok(Reply::Integer(3)));
}

#[test]
fn a_library_whose_function_was_stopped_stays_compiled_and_gets_new_variables() {
    let source = b"#!lua name=l\nlocal n = 0 redis.register_function('f', function(_, a) n = n + 1 redis.call(a[1]) return n end)";
    let (mut vm, mut host) = (vm(), Impatient::default());
    let mut library = vm.check_library(source, DEFAULT_REDIS_VERSION, &LIMITS).expect("it is valid");
    let stopped = host.run(&mut vm, Program::Function { library: &library, name: "f" }, "stop");
    assert_eq!(stopped, Err(Error::Stopped(Stop::Host)));
    library.source = "not Lua".into();
    for count in [1, 2] {
        let program = Program::Function { library: &library, name: "f" };
        assert_eq!(host.run(&mut vm, program, "get"), Ok(Reply::Integer(count)));
    }
}

#[test]
fn a_library_function_and_the_conversion_of_a_reply_pause_at_the_end_of_each_slice() {
    let table = "local t, s = {}, ('x'):rep(160) for i = 1, 15000 do t[i] = s end";
    let pauses = |end: &str| {
        let (mut host, source) = (Impatient::default(), format!("{table} {end}"));
        let program = Program::Script { sha: Sha::of(source.as_bytes()), source: source.as_bytes() };
        assert!(host.run(&mut vm(), program, "").is_ok(), "{end}");
        host.pauses
    };
    for end in ["return t", "return #cjson.encode(t)", "assert(redis.call(unpack(t, 1, 7000)) == 7000 * 160)"] {
        assert!(pauses(end) >= pauses("") + 5, "{end}");
    }
}
