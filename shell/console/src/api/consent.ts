// Lets a request wait until the user has accepted or declined the consequences of its change.
import type { components } from "./schema";

export type Consequences = components["schemas"]["Consequences"];

interface Question {
  consequences: Consequences;
  answer: (accepted: boolean) => void;
}

let current: Question | null = null;
const listeners = new Set<() => void>();

function setQuestion(question: Question | null) {
  current = question;
  listeners.forEach((listener) => listener());
}

export const currentQuestion = () => current;

export function watchQuestion(listener: () => void) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

/** Resolves to whether the user accepts. A later question declines an open one. */
export function askConsent(consequences: Consequences): Promise<boolean> {
  current?.answer(false);
  return new Promise((resolve) => {
    const answer = (accepted: boolean) => {
      setQuestion(null);
      resolve(accepted);
    };
    setQuestion({ consequences, answer });
  });
}
