// Who published a message, and when. Messages that an older version stored have no origin.
import type { ReactNode } from "react";
import type { Schemas } from "../api/client";
import { Detail, Facts, Literal, Time } from "./values";

interface Props {
  origin?: Schemas["OriginView"] | null;
}

export function SenderCell({ origin }: Props): ReactNode {
  if (!origin) return "–";
  return (
    <>
      <Literal>{origin.client_id}</Literal>
      {origin.username != null && origin.username !== origin.client_id && (
        <div>
          as <Literal>{origin.username}</Literal>
        </div>
      )}
    </>
  );
}

export function OriginCell({ origin }: Props): ReactNode {
  return (
    <>
      <SenderCell origin={origin} />
      {origin && (
        <Detail>
          <Time ms={origin.time} />
        </Detail>
      )}
    </>
  );
}

export function OriginFacts({ origin }: Props): ReactNode {
  if (!origin) return null;
  return (
    <Facts
      facts={{
        "Published by": <Literal>{origin.client_id}</Literal>,
        User: origin.username == null ? "Anonymous" : <Literal>{origin.username}</Literal>,
        "Published at": <Time ms={origin.time} />,
      }}
    />
  );
}
