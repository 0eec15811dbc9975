//! One Lua state with its compiled scripts and loaded libraries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::scripts::Library;
use mlua::{Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, VmState};

use crate::api::{self, Exchange};
use crate::libraries::{self, base};
use crate::limits::{Meter, STEPS_PER_CHECK};
use crate::native::State;
use crate::register::Registered;
use crate::{Error, FormatDouble, Host, Limits, MAX_SOURCE_BYTES, Sha, Stop, convert, errors, header};

/// A heap that is larger after a run is collected. If half of it is still in use then, the state is replaced.
const MAX_IDLE_BYTES: usize = 64 << 20;

/// The caches of compiled scripts and of libraries are emptied when they reach this many entries.
const MAX_COMPILED: usize = 4096;

/// What a string in a table takes in the Lua heap besides its bytes.
const STRING_OVERHEAD_BYTES: usize = 41;

/// The code to run.
#[derive(Clone, Copy, Debug)]
pub enum Program<'a> {
    /// A script with a valid shebang, or none.
    Script {
        /// The SHA-1 of the source.
        sha: Sha,
        /// The source, which is read only if the script is not compiled yet.
        source: &'a [u8],
    },
    /// A function.
    Function {
        /// Its library.
        library: &'a Library,
        /// Its name in lower case.
        name: &'a str,
    },
}

/// One run of a program.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// The code.
    pub program: Program<'a>,
    /// `KEYS`.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`.
    pub arguments: &'a [&'a [u8]],
    /// Seeds `math.random`.
    pub seed: u64,
    /// What the run may use.
    pub limits: &'a Limits,
}

/// A sandboxed Lua interpreter. It belongs to one thread, and is only a cache: any other `Vm` can run the same programs.
pub struct Vm {
    lua: Lua,
    state: Rc<State>,
    environment: Table,
    /// The table behind the read-only `redis` of running scripts, and the version in it.
    api: Table,
    redis_version: u32,
    /// The same for the top level of a library.
    loading_api: Table,
    run_script: Function,
    run_function: Function,
    run_library: Function,
    /// Registry keys, because `mlua` can hold only 8,000 direct references.
    scripts: BTreeMap<Sha, RegistryKey>,
    /// By the SHA-1 of their source.
    libraries: BTreeMap<String, CompiledLibrary>,
}

struct CompiledLibrary {
    top_level: RegistryKey,
    /// What the last run of the top level has registered. None if it must run before the next call.
    registered: Option<Registered>,
}

impl From<mlua::Error> for Error {
    fn from(error: mlua::Error) -> Self {
        let message = errors::message(&error);
        errors::exhaustion(message.as_bytes()).map_or_else(|| Self::failed(message), Self::Stopped)
    }
}

impl Vm {
    /// Creates the interpreter and its sandbox.
    pub fn new(format_double: FormatDouble) -> Self {
        Self::build(format_double).expect("the sandbox is valid Lua")
    }

    fn build(format_double: FormatDouble) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let state = Rc::new(State {
            meter: Meter::new(),
            format_double,
            resp3: Cell::new(false),
            random: Cell::new(0),
            json: Rc::default(),
            exchange: Exchange::default(),
            registered: RefCell::new(None),
            failure: Cell::new(None),
        });
        let libraries = libraries::all(&lua, &state)?;
        let api = libraries.get("server")?;
        let loading_api = api::for_loading(&lua, &state)?;
        let parts = (base::natives(&lua, &state)?, libraries, loading_api.clone());
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name(format!("={}", errors::SANDBOX));
        let entry: Table = sandbox.call(parts)?;
        let hooked = state.clone();
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEPS_PER_CHECK), move |_, _| {
            hooked.meter.charge(STEPS_PER_CHECK as usize)?;
            Ok(VmState::Continue)
        })?;
        Ok(Self {
            environment: entry.get("environment")?,
            api,
            loading_api,
            redis_version: api::DEFAULT_REDIS_VERSION,
            run_script: entry.get("run_script")?,
            run_function: entry.get("run_function")?,
            run_library: entry.get("run_library")?,
            scripts: BTreeMap::new(),
            libraries: BTreeMap::new(),
            lua,
            state,
        })
    }

    /// Runs a script or function, and returns its result.
    ///
    /// # Errors
    /// When it does not compile, raises an error or is stopped.
    pub fn run(&mut self, invocation: &Invocation<'_>, host: &mut dyn Host) -> Result<Reply, Error> {
        let result = self.within(invocation.limits, |vm| {
            vm.show_redis_version(host.redis_version().unwrap_or(api::DEFAULT_REDIS_VERSION))?;
            let (runner, code) = match invocation.program {
                Program::Script { sha, source } => (vm.run_script.clone(), vm.script(sha, source)?),
                Program::Function { library, name } => (vm.run_function.clone(), vm.function(library, name)?),
            };
            vm.call(&runner, code, invocation, host)?
        });
        host.note_heap(self.lua.used_memory());
        // A stopped function may have left the variables of its library half updated.
        if let (Err(Error::Stopped(_)), Program::Function { library, .. }) = (&result, invocation.program)
            && let Some(compiled) = self.libraries.get_mut(&library.sha)
        {
            compiled.registered = None;
        }
        result
    }

    fn show_redis_version(&mut self, version: u32) -> mlua::Result<()> {
        if self.redis_version != version {
            api::set_redis_version(&self.api, version)?;
            self.redis_version = version;
            // A library may have copied the version into its variables.
            self.libraries.values_mut().for_each(|library| library.registered = None);
        }
        Ok(())
    }

    /// Compiles a script without running it.
    ///
    /// # Errors
    /// When it is invalid.
    pub fn check_script(&mut self, sha: Sha, source: &[u8], limits: &Limits) -> Result<(), Error> {
        header::script_flags(source)?;
        self.within(limits, |vm| vm.script(sha, source).map(drop))
    }

    /// Runs the top level of a library, to learn its functions.
    ///
    /// # Errors
    /// When it is invalid, registers no function or is stopped.
    pub fn check_library(&mut self, source: &[u8], redis_version: u32, limits: &Limits) -> Result<Library, Error> {
        let name = header::library_name(source)?;
        let registered = self.within(limits, |vm| vm.load_library(vm.compile_library(source)?, redis_version))?;
        let functions = registered.functions.into_iter().map(|(key, (function, _))| (key, function)).collect();
        Ok(Library { name, sha: Sha::of(source).as_str().into(), source: Bytes::copy_from_slice(source), functions })
    }

    /// Does `work` under limits, and bounds what the state keeps afterwards.
    fn within<T>(&mut self, limits: &Limits, work: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        self.state.meter.start(limits);
        self.state.failure.take();
        self.lua.set_memory_limit(self.lua.used_memory().saturating_add(limits.memory))?;
        let result = work(self);
        let result = self.state.meter.stopped().map_or(result, |reason| Err(Error::Stopped(reason)));
        // A run that has met a limit may leave a huge stack or heap behind. A host stops runs as a matter of course.
        let has_met_limit = matches!(result, Err(Error::Stopped(reason)) if reason != Stop::Host);
        if has_met_limit || self.lua.used_memory() > MAX_IDLE_BYTES && !self.shrink() {
            *self = Self::new(self.state.format_double);
        }
        result
    }

    /// Collects garbage. Returns whether that freed enough.
    fn shrink(&self) -> bool {
        self.lua.expire_registry_values();
        self.lua.gc_collect().is_ok() && self.lua.used_memory() <= MAX_IDLE_BYTES / 2
    }

    fn call(
        &self,
        runner: &Function,
        code: Function,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
    ) -> mlua::Result<Result<Reply, Error>> {
        let state = &*self.state;
        state.resp3.set(false);
        state.random.set(invocation.seed);
        state.json.take();
        let inputs = invocation.keys.iter().chain(invocation.arguments);
        state.meter.allow_bytes(inputs.map(|input| STRING_OVERHEAD_BYTES + input.len()).sum())?;
        self.lua.scope(|scope| {
            let (serve, keys, arguments) = self.without_memory_limit(|| {
                let serve = scope.create_function_mut(|lua, executes| {
                    host.note_heap(lua.used_memory());
                    state.exchange.serve(host, &state.meter, executes)
                });
                Ok((serve?, self.strings(invocation.keys)?, self.strings(invocation.arguments)?))
            })?;
            state.meter.pause.replace(Some(serve.clone()));
            state.exchange.host.replace(Some(serve));
            let result = runner.call((code, keys, arguments)).map(|returned| self.reply(returned));
            state.exchange.host.take();
            state.meter.pause.take();
            result
        })
    }

    /// Converts what an entry point returned. That may take several slices, so the host must still be at hand.
    fn reply(&self, returned: (bool, Value)) -> Result<Reply, Error> {
        let value = self.outcome(returned, |text, frame| match frame {
            Some((chunk, line)) => format!("{text} script: on @{chunk}:{line}."),
            None => text,
        })?;
        Ok(self.without_memory_limit(|| convert::to_reply(&self.state, &value))?)
    }

    /// Does work that runs no Lua code and whose allocations are bounded otherwise. Under a memory limit, `mlua` wraps each operation
    /// that may allocate in a protected call, which costs several times as much as the operation.
    fn without_memory_limit<T>(&self, work: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
        let limit = self.lua.set_memory_limit(0)?;
        let result = work();
        self.lua.set_memory_limit(limit)?;
        result
    }

    fn strings(&self, strings: &[&[u8]]) -> mlua::Result<Table> {
        self.state.meter.charge(10 * strings.len())?;
        self.lua.create_sequence_from(strings.iter().map(|string| mlua::LuaString::wrap(*string)))
    }

    /// The value that an entry point returned, or its error in the words of `describe`.
    fn outcome(
        &self,
        (is_ok, value): (bool, Value),
        describe: impl FnOnce(String, Option<(String, usize)>) -> String,
    ) -> Result<Value, Error> {
        let failure = self.state.failure.take();
        if is_ok {
            return Ok(value);
        }
        // Lua calls no handler when memory runs out.
        let value = errors::normalize(&self.lua, &self.state.meter, value)?;
        let (text, frame) = match failure {
            Some(failure) => failure,
            None => (errors::reply_text(&self.lua, value)?, None),
        };
        Err(Error::Failed(describe(text, frame)))
    }

    fn script(&mut self, sha: Sha, source: &[u8]) -> Result<Function, Error> {
        if let Some(key) = self.scripts.get(&sha) {
            return Ok(self.lua.registry_value(key)?);
        }
        if self.scripts.len() >= MAX_COMPILED {
            self.scripts.clear();
        }
        let script = self.compile(source, "@user_script", "Error compiling script (new function)")?;
        self.scripts.insert(sha, self.lua.create_registry_value(&script)?);
        Ok(script)
    }

    fn function(&mut self, library: &Library, name: &str) -> Result<Function, Error> {
        if !self.libraries.contains_key(&library.sha) {
            if self.libraries.len() >= MAX_COMPILED {
                self.libraries.clear();
            }
            let top_level = self.lua.create_registry_value(self.compile_library(&library.source)?)?;
            self.libraries.insert(library.sha.clone(), CompiledLibrary { top_level, registered: None });
        }
        if let CompiledLibrary { top_level, registered: None } = &self.libraries[&library.sha] {
            let load = |version| self.load_library(self.lua.registry_value(top_level)?, version);
            let registered = match load(self.redis_version) {
                Ok(registered) if registered.functions.keys().eq(library.functions.keys()) => registered,
                Err(stopped @ Error::Stopped(_)) => return Err(stopped),
                // The library was stored when it saw another version, and has its functions only with that one.
                _ => load(api::DEFAULT_REDIS_VERSION)?,
            };
            self.libraries.get_mut(&library.sha).expect("it is compiled").registered = Some(registered);
        }
        let function = self.libraries[&library.sha].registered.as_ref().and_then(|it| it.functions.get(name));
        let (_, key) = function.ok_or_else(|| Error::failed("Function not found"))?;
        Ok(self.lua.registry_value(key)?)
    }

    fn compile_library(&self, source: &[u8]) -> Result<Function, Error> {
        self.compile(source, "@user_function", "Error compiling function")
    }

    fn load_library(&self, top_level: Function, redis_version: u32) -> Result<Registered, Error> {
        api::set_redis_version(&self.loading_api, redis_version)?;
        self.state.registered.replace(Some(Registered::default()));
        let result = self.run_library.call(top_level);
        let mut registered = self.state.registered.take().unwrap_or_default();
        self.outcome(result?, |text, _| format!("ERR Error registering functions: {text}"))?;
        match registered.refusal.take() {
            Some(refusal) => Err(refusal),
            None if registered.functions.is_empty() => Err(Error::failed("No functions registered")),
            None => Ok(registered),
        }
    }

    fn compile(&self, source: &[u8], chunk: &str, context: &str) -> Result<Function, Error> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(Error::failed(format!("{context}: the source exceeds {} MiB", MAX_SOURCE_BYTES >> 20)));
        }
        base::compile(&self.lua, header::body(source), chunk, self.environment.clone()).map_err(|error| match error {
            mlua::Error::MemoryError(_) => Error::Stopped(Stop::Memory),
            error => Error::failed(format!("{context}: {}", errors::message(&error))),
        })
    }
}
