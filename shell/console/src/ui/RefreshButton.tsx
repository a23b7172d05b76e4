import { Button } from "@mantine/core";
import { RefreshCw } from "lucide-react";
import { cache } from "../api/cache";

/** Loads everything on screen again, for pages that do not poll. */
export const RefreshButton = () => (
  <Button
    variant="default"
    leftSection={<RefreshCw size={14} />}
    onClick={() => cache.invalidateQueries(undefined, { cancelRefetch: false })}
  >
    Refresh
  </Button>
);
