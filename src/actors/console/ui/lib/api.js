// Calls the node's JSON API. Paths are relative, so the console also works below a proxy's prefix.

const DEFAULT_TIMEOUT_MS = 30_000;

/** A failed call. The status is 0 if the node did not respond. */
export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export function get(path, parameters = {}, timeoutMs = DEFAULT_TIMEOUT_MS) {
  return call(`${path}?${queryString(parameters)}`, {}, timeoutMs);
}

export function post(path, body) {
  const options = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  return call(path, options, DEFAULT_TIMEOUT_MS);
}

/** Leaves out the parameters that are null or undefined. */
export function queryString(parameters) {
  return String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => (value ?? null) !== null)));
}

async function call(path, options, timeoutMs) {
  // The page's own URL may contain a password, which fetch refuses.
  const url = new URL(`api/${path}`, location.origin + location.pathname);
  const response = await fetch(url, { ...options, signal: AbortSignal.timeout(timeoutMs) }).catch(() => null);
  if (!response) throw new ApiError(0, "The node did not respond.");
  const body = await response.json().catch(() => null);
  if (response.ok && body) return body;
  if (response.status === 401) throw new ApiError(401, "The login is no longer valid. Reload the page to log in.");
  if (!body?.error) throw new ApiError(0, `The node sent no usable response (HTTP ${response.status}).`);
  throw new ApiError(response.status, body.error);
}
