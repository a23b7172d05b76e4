import { useCaller, useConsoleSettings } from "../api/login";
import { Loading } from "../ui/Page";
import { useApplyBranding } from "./branding";
import { Console } from "./Console";
import { Login } from "./Login";

export function App() {
  const caller = useCaller();
  const settings = useConsoleSettings();
  useApplyBranding();
  if (!caller.isFetched || !settings.isFetched) return <Loading />;
  return caller.data ? <Console key={caller.data.tenant} caller={caller.data} /> : <Login failure={caller.error} />;
}
