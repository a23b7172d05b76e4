// A menu whose selection is a parameter of the URL.
import { replaceParams } from "../app/route";
import { NativeSelect } from "./inputs";

export interface Menu<Value extends string = string> {
  label: string;
  param: string;
  /** The first is the default, also for a URL with an unknown value. */
  options: [Option<Value>, ...Option<Value>[]];
}

interface Option<Value> {
  value: Value;
  label: string;
}

export function chosen<Value extends string>({ param, options }: Menu<Value>, params: URLSearchParams): Option<Value> {
  return options.find(({ value }) => value === params.get(param)) ?? options[0];
}

export function UrlChoice({ menu, params }: { menu: Menu; params: URLSearchParams }) {
  return (
    <NativeSelect
      aria-label={menu.label}
      data={menu.options}
      value={chosen(menu, params).value}
      onChange={(event) => replaceParams({ [menu.param]: event.target.value })}
    />
  );
}
