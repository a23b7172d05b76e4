import {
  ActionIcon,
  Burger,
  NativeSelect,
  NavLink,
  Text,
  useComputedColorScheme,
  useMantineColorScheme,
} from "@mantine/core";
import { Building2, LogOut, Moon, Sun } from "lucide-react";
import { useEffect, useRef, useState, type ReactNode } from "react";
import { setToken } from "../api/token";
import { Status } from "../ui/values";
import { Logo } from "./Logo";
import { SECTIONS, type PageEntry } from "./pages";
import { href, navigate, useRoute } from "./route";
import { useScope } from "./scope";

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

/** The top bar and navigation around a page. */
export function Frame({ pages, tenants, children }: { pages: PageEntry[]; tenants: string[]; children: ReactNode }) {
  const { page } = useRoute();
  const { tenant, isGlobal } = useScope();
  const [menuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [page]);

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
            w={190}
            leftSection={<Building2 size={16} />}
            data={[...new Set([...tenants, tenant])]}
            value={tenant}
            onChange={(event) => navigate(page, { tenant: event.target.value })}
          />
        ) : (
          <Status color="blue">{tenant}</Status>
        )}
        <ThemeSwitch />
        <ActionIcon variant="default" size={36} aria-label="Log out" title="Log out" onClick={() => setToken(null)}>
          <LogOut size={16} />
        </ActionIcon>
      </header>
      <nav className="sidebar" data-open={menuOpen}>
        {SECTIONS.map((section) => (
          <div key={section}>
            <Text size="xs" fw={600} c="dimmed" px="sm" pt="md" pb={4}>
              {section}
            </Text>
            {pages
              .filter((entry) => entry.section === section)
              .map(({ path, label, Icon }) => (
                <NavLink
                  key={path}
                  py={6}
                  label={label}
                  href={href(path, { tenant })}
                  leftSection={<Icon size={16} />}
                  aria-current={path === page ? "page" : undefined}
                  onClick={() => setMenuOpen(false)}
                />
              ))}
          </div>
        ))}
      </nav>
      <main className="content" ref={main} tabIndex={-1}>
        {children}
      </main>
    </div>
  );
}
