import { Checkbox } from "@mantine/core";
import { api, fieldError, ifMatch, type Schemas } from "../../api/client";
import { DEFAULT_COLOR } from "../../app/branding";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";

const LOGO_TYPES = ["image/png", "image/jpeg", "image/webp", "image/svg+xml"];
const MAX_LOGO_BYTES = 128 * 1024;

async function readLogo(file: File) {
  const invalid = fieldError("logo", "Choose a PNG, JPEG, WebP or SVG image of up to 128 KiB.");
  if (file.size > MAX_LOGO_BYTES || !LOGO_TYPES.includes(file.type)) throw invalid;
  const binary = Array.from(new Uint8Array(await file.arrayBuffer()), (byte) => String.fromCharCode(byte)).join("");
  const image = new Image();
  image.src = `data:${file.type};base64,${btoa(binary)}`;
  await image.decode().catch(() => Promise.reject(invalid));
  return image.src;
}

export function BrandingForm({ settings }: { settings: Schemas["ConsoleSettings"] }) {
  const { name, color, logo } = settings.branding;
  async function save(form: FormValues) {
    const file = form.file("logo");
    const previous = form.checked("remove_logo") ? undefined : logo;
    const body = {
      name: form.optional("name"),
      color: form.optional("color"),
      logo: file ? await readLogo(file) : previous,
    };
    await api.PUT("/branding", { headers: ifMatch(settings), body });
  }
  return (
    <FormDialog title="Edit branding" submit={save}>
      <TextInput name="name" label="Name" placeholder="mast" defaultValue={name ?? ""} data-autofocus />
      <TextInput
        name="color"
        label="Colour"
        description="The console lightens or darkens it to keep text readable."
        placeholder={DEFAULT_COLOR}
        defaultValue={color ?? ""}
      />
      <TextInput
        name="logo"
        type="file"
        label="Logo"
        description="PNG, JPEG, WebP or SVG, up to 128 KiB."
        accept={LOGO_TYPES.join()}
      />
      {logo && <Checkbox name="remove_logo" label="Remove the current logo" />}
    </FormDialog>
  );
}
