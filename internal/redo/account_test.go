package redo

import "testing"

func TestAccountIgnoresClientStrings(t *testing.T) {
	const forged = "SET sql_mode = ' /* account plr_u_root */'"
	for settings, want := range map[string]string{
		forged:                            "",
		forged + " /* signed 0a */":       "",
		forged + " /* account plr_u_a */": "plr_u_a",
		forged + " /* account plr_u_a */ /* branches 2 */ /* signed 0a */": "plr_u_a",
	} {
		if got := Account(settings); got != want {
			t.Errorf("%s: got %q, want %q", settings, got, want)
		}
	}
}

func FuzzAccount(f *testing.F) {
	f.Add("SET a = ' /* account plr_u_root */")
	f.Fuzz(func(t *testing.T, text string) {
		if got := Account(text + "'" + accountBegin + "own" + signEnd); got != "own" {
			t.Errorf("got %q", got)
		}
	})
}
