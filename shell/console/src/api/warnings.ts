// Passes the warnings in the response to a change on to the form that sent it, so that no form can drop them.

const collectors = new Set<Set<string>>();

export function reportWarning(warning: string) {
  collectors.forEach((warnings) => warnings.add(warning));
}

export async function reportWarningsOf(response: Response) {
  const body: { warnings?: string[]; warning?: string | null } | null = await response.json().catch(() => null);
  body?.warnings?.forEach(reportWarning);
  if (body?.warning) reportWarning(body.warning);
}

/** Runs `change`, and adds the warnings that are reported meanwhile to its result. */
export async function collectWarnings<Result>(change: () => Promise<Result>) {
  const warnings = new Set<string>();
  collectors.add(warnings);
  try {
    const result = await change();
    return { result, warnings: [...warnings] };
  } finally {
    collectors.delete(warnings);
  }
}
