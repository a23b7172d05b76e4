import { Anchor } from "@mantine/core";
import type { ReactNode } from "react";
import { href } from "../app/route";

interface Props {
  page: string;
  params?: Record<string, string>;
  children: ReactNode;
}

/** A link within running text. It is underlined, because its colour alone would not set it apart. */
export const PageLink = ({ page, params = {}, children }: Props) => (
  <Anchor inherit underline="always" display="inline-block" href={href(page, params)}>
    {children}
  </Anchor>
);
