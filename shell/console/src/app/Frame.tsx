import {
  ActionIcon,
  Alert,
  Box,
  Burger,
  Button,
  NativeSelect,
  NavLink,
  Text,
  useComputedColorScheme,
  useMantineColorScheme,
} from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { Building2, LogOut, Moon, Sun, UserRound } from "lucide-react";
import { useEffect, useRef, useState, type ReactNode } from "react";
import { logOut } from "../api/login";
import { describeCaller } from "../pages/accounts/Profile";
import { AlarmBadge } from "../pages/alarms/AlarmBadge";
import { ErrorAlert } from "../ui/alerts";
import { Status } from "../ui/values";
import { Logo } from "./Logo";
import { findPage, needsTenant, SECTIONS, type MenuEntry } from "./pages";
import { href, navigate, useRoute, withoutCursors } from "./route";
import { useScope } from "./scope";

/** Each replaces a list with the page of one of its entries. */
const SUBJECT_PARAMS = ["client", "group", "plan", "code", "shared"];

/** Keeps a page's tab and filters, but not its place among the objects of the former tenant. */
function paramsForTenant(former: URLSearchParams, tenant: string) {
  const params = withoutCursors(former);
  for (const name of [...SUBJECT_PARAMS, "open"]) params.delete(name);
  params.set("tenant", tenant);
  return params;
}

function ThemeSwitch() {
  // Suppressing transitions would inject a <style> element.
  const { setColorScheme } = useMantineColorScheme({ keepTransitions: true });
  const other = useComputedColorScheme() === "dark" ? "light" : "dark";
  return (
    <ActionIcon variant="default" size={36} aria-label={`Use the ${other} theme`} onClick={() => setColorScheme(other)}>
      {other === "dark" ? <Moon size={16} /> : <Sun size={16} />}
    </ActionIcon>
  );
}

interface Props {
  menu: MenuEntry[];
  tenants: string[];
  suspended: ReadonlySet<string>;
  children: ReactNode;
}

/** The top bar and navigation around a page. */
export function Frame({ menu, tenants, suspended, children }: Props) {
  const { page, params } = useRoute();
  const subject = SUBJECT_PARAMS.map((name) => params.get(name)).join();
  const { tenant, tenantChosen, selectedTenant, isGlobal, caller } = useScope();
  const linkTo = (path: string) => href(path, tenantChosen ? { tenant } : {});
  const current = menu.find((entry) => findPage([entry], page));
  const offersAll = !needsTenant(page, params);
  const choices = [...new Set([...tenants, tenant])].map((value) => ({
    value,
    label: suspended.has(value) ? `${value} (suspended)` : value,
  }));
  const { name } = describeCaller(caller.who);
  const logout = useMutation({ mutationFn: logOut });
  const [menuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [page, subject]);

  return (
    <div className="frame">
      <header className="topbar">
        <Burger
          className="menu-button"
          size="sm"
          aria-label="Menu"
          aria-expanded={menuOpen}
          opened={menuOpen}
          onClick={() => setMenuOpen(!menuOpen)}
        />
        <Logo />
        {isGlobal ? (
          <NativeSelect
            aria-label="Current tenant"
            className="tenant-select"
            leftSection={<Building2 size={16} />}
            data={[...(offersAll ? [{ value: "", label: "All tenants" }] : []), ...choices]}
            value={selectedTenant}
            onChange={(event) => navigate(page, paramsForTenant(params, event.target.value))}
          />
        ) : (
          <Status color="blue">{tenant}</Status>
        )}
        <Button
          component="a"
          href={linkTo("profile")}
          variant="default"
          px={9}
          fw={500}
          flex="none"
          aria-label={`Your login: ${name} · ${caller.role}`}
          onClick={() => setMenuOpen(false)}
        >
          <UserRound size={16} />
          <span className="caller">
            {name} · {caller.role}
          </span>
        </Button>
        <ThemeSwitch />
        <ActionIcon variant="default" size={36} aria-label="Log out" title="Log out" onClick={() => logout.mutate()}>
          <LogOut size={16} />
        </ActionIcon>
      </header>
      <nav className="sidebar" aria-label="Main" data-open={menuOpen}>
        {SECTIONS.map((section) => (
          <div key={section}>
            <Text size="xs" fw={600} c="dimmed" px="sm" pt="md" pb={4}>
              {section}
            </Text>
            {menu
              .filter((entry) => entry.section === section)
              .map(({ label, Icon, pages: [{ path }] }) => (
                <NavLink
                  key={path}
                  py={4}
                  label={label}
                  href={linkTo(path)}
                  leftSection={<Icon size={16} />}
                  rightSection={path === "alarms" && <AlarmBadge />}
                  active={label === current?.label}
                  aria-current={label === current?.label}
                  onClick={() => setMenuOpen(false)}
                />
              ))}
          </div>
        ))}
      </nav>
      <main className="content" ref={main} tabIndex={-1}>
        {current && current.pages.length > 1 && (
          <nav className="page-tabs" aria-label="Tabs">
            {current.pages.map(({ path, label }) => (
              <a key={path} href={linkTo(path)} aria-current={path === page ? "page" : undefined}>
                {label}
              </a>
            ))}
          </nav>
        )}
        {logout.error && (
          <Box mb="md">
            You are still logged in.
            <ErrorAlert error={logout.error} />
          </Box>
        )}
        {!offersAll && !tenantChosen && tenants.length > 1 && (
          <Alert role="note" mb="lg" py="xs">
            This page shows one tenant at a time, now <b>{tenant}</b>. Select another in the top bar.
          </Alert>
        )}
        {children}
      </main>
    </div>
  );
}
