const HIDDEN = /[\p{Cc}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}\uFFF9-\uFFFB]/u;

/** Invisible characters that are part of an emoji or of a word's spelling. */
const LEGITIMATE = [
  // Joined emoji, emoji presentation and keycaps.
  /(?<=\p{Extended_Pictographic}(?:\uFE0F|\p{Emoji_Modifier})?)\u200D(?=\p{Extended_Pictographic})/u,
  /(?<=\p{Extended_Pictographic})(?:\uFE0E|\uFE0F)|[\d#*]\uFE0F\u20E3/u,
  // The flags of England, Scotland and Wales.
  /\u{1F3F4}\u{E0067}\u{E0062}[\u{E0061}-\u{E007A}]{3}\u{E007F}/u,
  // The non-joiner inside a Persian word.
  /(?<=\p{Script=Arabic}\p{Mn}?)\u200C(?=\p{Script=Arabic})/u,
  // Either joiner after the virama of an Indic script.
  /(?<=\u094D|\u09CD|\u0A4D|\u0ACD|\u0B4D|\u0BCD|\u0C4D|\u0CCD|\u0D4D|\u0DCA)(?:\u200C|\u200D)/u,
];

function escapeExcept(exceptions: RegExp[]) {
  const pattern = new RegExp(`(${exceptions.map(({ source }) => source).join("|")})|${HIDDEN.source}`, "gu");
  const escape = (match: string, exception?: string) => exception ?? `\\u{${match.codePointAt(0)?.toString(16)}}`;
  return (text: string) => (HIDDEN.test(text) ? text.replace(pattern, escape) : text);
}

/** Shows control, bidirectional and invisible characters as escapes such as `\u{202e}`. For display only. */
export const printable = escapeExcept(LEGITIMATE);

/** Like `printable`, but keeps line breaks and tabs. */
export const printableLines = escapeExcept([...LEGITIMATE, /\r?\n|\t/u]);
