// Single sign-on returns to the console's root, so each tab keeps its route in session storage in the meantime.

/** Consoles under different sub-paths share one storage. */
const KEY = `mast-linked-page:${location.pathname}`;

/** Call this before leaving for the identity provider. */
export function saveLinkedPage() {
  try {
    sessionStorage.setItem(KEY, location.hash);
  } catch {
    // The browser blocks storage, so the login will end on the overview.
  }
}

/** Moves the saved route back into the URL, where it also outlasts a failed login. A route in the URL has priority. */
export function restoreLinkedPage() {
  try {
    const hash = sessionStorage.getItem(KEY);
    sessionStorage.removeItem(KEY);
    if (hash && !location.hash) history.replaceState(null, "", hash);
  } catch {
    // The browser blocks storage, so nothing was saved.
  }
}
