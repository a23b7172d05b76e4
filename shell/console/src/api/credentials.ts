interface Credentials {
  /** Accompanies the login cookie in every change. */
  csrfToken?: string;
  /** Replaces the cookie if the store could not record the login. */
  bearer?: string;
}

/** Held in memory only, never in web storage. */
export const credentials: Credentials = {};
