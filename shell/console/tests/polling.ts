import type { Page } from "@playwright/test";

const FAST_INTERVAL_MS = 400;

/** Runs in the page, and keeps the callbacks of its running intervals in `window.intervals`. */
export function trackIntervals() {
  const { setInterval, clearInterval } = window;
  const intervals = new Map<number, () => void>();
  Object.assign(window, {
    intervals,
    setInterval(callback: () => void, delay: number) {
      const id = setInterval(callback, delay);
      intervals.set(id, callback);
      return id;
    },
    clearInterval(id: number) {
      intervals.delete(id);
      clearInterval(id);
    },
  });
}

/**
 * Fires the page's intervals early until `expectation` settles, instead of waiting seconds for the next poll. A page
 * that does not poll still fails, and unlike with a faster clock, requests keep their timeouts.
 */
export async function withFastPolling(page: Page, expectation: Promise<void>) {
  // The page may close with a call in flight.
  const fire = () => page.evaluate("[...intervals.values()].forEach((callback) => callback())").catch(() => undefined);
  const timer = setInterval(fire, FAST_INTERVAL_MS);
  await expectation.finally(() => clearInterval(timer));
}
