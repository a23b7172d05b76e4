import { useLayoutEffect } from "react";
import { useConsoleSettings } from "../api/login";

export const DEFAULT_COLOR = "#3b5bdb";

// These bounds give a contrast of 4.5:1 on every surface of theme.css, including those tinted with the colour.
const MAX_LUMINANCE_ON_LIGHT = 0.1;
const MIN_LUMINANCE_ON_DARK = 0.42;
// A button carries white text and must also stand out from the dark theme.
const FILL_LUMINANCE = [0.07, 0.17] as const;

const icon = document.querySelector("link[rel=icon]") as HTMLLinkElement;
const DEFAULT_ICON = icon.href;

/** Relative luminance as defined by WCAG 2. */
function luminance(rgb: number[]) {
  const [red = 0, green = 0, blue = 0] = rgb.map((value) =>
    value <= 10 ? value / 255 / 12.92 : ((value / 255 + 0.055) / 1.055) ** 2.4,
  );
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

/** Lightens or darkens `#rrggbb` until its luminance is within the bounds. */
function shade(color: string, min: number, max: number) {
  let rgb = [1, 3, 5].map((at) => parseInt(color.slice(at, at + 2), 16));
  while (luminance(rgb) < min) rgb = rgb.map((value) => value + (255 - value) * 0.02);
  while (luminance(rgb) > max) rgb = rgb.map((value) => value * 0.98);
  return `rgb(${rgb.map(Math.round).join(" ")})`;
}

export function useBranding() {
  const branding = useConsoleSettings().data?.branding;
  return { name: branding?.name ?? "mast", logo: branding?.logo, color: branding?.color ?? DEFAULT_COLOR };
}

/** Sets the tab's icon and the colours that theme.css refers to. */
export function useApplyBranding() {
  const { logo, color } = useBranding();
  useLayoutEffect(() => {
    const { style } = document.documentElement;
    style.setProperty("--brand-fill", shade(color, ...FILL_LUMINANCE));
    style.setProperty("--brand-on-light", shade(color, 0, MAX_LUMINANCE_ON_LIGHT));
    style.setProperty("--brand-on-dark", shade(color, MIN_LUMINANCE_ON_DARK, 1));
    icon.setAttribute("href", logo ?? DEFAULT_ICON);
  }, [logo, color]);
}
