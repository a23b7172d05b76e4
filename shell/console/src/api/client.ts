// Typed admin API client. Every failed request rejects with an `ApiError`.
import createClient from "openapi-fetch";
import { askConsent } from "./consent";
import { credentials } from "./credentials";
import type { components, paths } from "./schema";
import { reportWarningsOf } from "./warnings";
import { inConsoleTerms } from "./wording";

export type Schemas = components["schemas"];
export type Routes = { [Path in keyof paths as Path extends `/api/v1${infer Rest}` ? Rest : never]: paths[Path] };

const REQUEST_TIMEOUT_MS = 30_000;

export class ApiError extends Error {
  constructor(
    readonly code: string,
    message: string,
    readonly hint?: string,
    /** The name of the input at fault. */
    readonly field?: string,
    readonly status?: number,
  ) {
    super(message);
  }
}

export const hasCode = (error: unknown, code: string) => error instanceof ApiError && error.code === code;
export const hasStatus = (error: unknown, status: number) => error instanceof ApiError && error.status === status;

/** A mistake that the console finds before it sends a form. */
export const fieldError = (field: string, message: string) => new ApiError("invalid", message, undefined, field);

const sendOnce = (request: Request) =>
  fetch(request, { cache: "no-store", signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });

const problemOf = (response: Response): Promise<Partial<Schemas["Problem"]> | null> =>
  response.json().catch(() => null);

/** Sends a request. If its change has consequences, it shows them, and repeats the request if the user accepts. */
async function send(request: Request): Promise<Response> {
  const response = await sendOnce(request.clone());
  const consequences = response.status === 409 && (await problemOf(response.clone()))?.consequences;
  if (!consequences || !(await askConsent(consequences))) return response;
  request.headers.set("Mast-Confirm", consequences.confirmation);
  return send(request);
}

export const api = createClient<Routes>({ baseUrl: "api/v1", fetch: send });

api.use({
  onRequest({ request, params }) {
    // Browsers resolve these segments even if they are escaped, so the request would reach another route.
    if (Object.values(params.path ?? {}).some((name) => name === "." || name === "..")) {
      throw new ApiError("path", 'A browser cannot address an object named "." or "..".', "Use the command line.");
    }
    const { bearer, csrfToken } = credentials;
    if (bearer && !request.headers.has("Authorization")) request.headers.set("Authorization", `Bearer ${bearer}`);
    if (csrfToken && request.method !== "GET") request.headers.set("X-CSRF-Token", csrfToken);
  },
  async onResponse({ request, response }) {
    if (response.ok && request.method !== "GET") await reportWarningsOf(response.clone());
    if (response.ok) return;
    const problem = await problemOf(response);
    if (problem?.consequences) {
      throw new ApiError("declined", "Nothing was saved, because the consequences were not accepted.");
    }
    throw new ApiError(
      problem?.code ?? "http",
      inConsoleTerms(problem?.message ?? `The request failed with HTTP status ${response.status}.`),
      problem?.hint && inConsoleTerms(problem.hint),
      problem?.field ?? undefined,
      response.status,
    );
  },
  onError: () => new ApiError("network", "The broker did not respond.", "Check that it is running and reachable."),
});

/** Returns the body of a response that must have one. */
export async function bodyOf<T>(response: Promise<{ data?: T }>): Promise<T> {
  const { data } = await response;
  if (data === undefined) throw new ApiError("http", "The broker sent an empty response.");
  return data;
}

/** Headers that make a change fail if the object is no longer at this revision. */
export const ifMatch = ({ revision }: { revision: number }) => ({ "If-Match": `"${revision}"` });
