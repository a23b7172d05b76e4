import { test as base } from "../fixtures";
import { Guide } from "./Guide";
import { Realm } from "./Realm";

interface Fixtures {
  /** A new realm with the user ann. */
  realm: Realm;
  /** The guide, after its section "Prepare". */
  guide: Guide;
}

export const test = base.extend<Fixtures>({
  // eslint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern.
  async realm({}, use) {
    const realm = await Realm.create();
    await realm.addUser("ann");
    await use(realm);
  },

  async guide({ broker, realm }, use, testInfo) {
    const guide = new Guide(broker, realm);
    await guide.follow("Prepare");
    await use(guide);
    if (testInfo.status !== testInfo.expectedStatus) console.log(broker.log());
  },
});
