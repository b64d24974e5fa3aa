package apps

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const password = "secret"

// A cutover can roll a transaction back, which uses up AUTO_INCREMENT values as any rollback does.
// Rows that are inserted meanwhile therefore get their IDs from a range that the comparison masks.
// All other IDs must be equal.
const (
	firstMaskedID     = 70000
	firstIDAfterwards = 90000
)

var maskedID = regexp.MustCompile(`\b[78]\d{4}\b`)

// A site's limit and the pause between its requests keep the IDs of those requests within the
// masked range. A request inserts at most three rows into a table.
const (
	siteTimeout     = 20 * time.Minute
	requestInterval = 200 * time.Millisecond
)

// site is one installation of an application. Its user has the name of its database.
type site struct {
	endpoint
	t        *testing.T
	ctx      context.Context
	app      application
	database string
	env      []string
	output   []string
}

// newSite creates the user of an installation, with privileges on its own databases only.
func newSite(t *testing.T, app application, at endpoint, database string) *site {
	ctx, cancel := context.WithTimeout(t.Context(), siteTimeout)
	t.Cleanup(cancel)
	s := &site{endpoint: at, t: t, ctx: ctx, app: app, database: database}
	dir, err := filepath.Abs(filepath.Join(root, "bin/apps/usr/share", app.name))
	s.must(err)
	s.env = append(os.Environ(), "APP_DIR="+dir, "WORK_DIR="+t.TempDir(),
		"DB_ADDR="+at.addr, "DB_NAME="+database, "DB_USER="+database, "DB_PASSWORD="+password)
	// Django numbers its content types in the order of a set.
	s.env = append(s.env, "PYTHONHASHSEED=0")
	s.exec(fmt.Sprintf("CREATE USER %s IDENTIFIED BY '%s'", database, password))
	s.exec(fmt.Sprintf("GRANT ALL ON %s.* TO %[1]s", database))
	s.exec(fmt.Sprintf("GRANT ALL ON test_%s.* TO %[1]s", database))
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) exec(statement string) {
	s.t.Helper()
	if _, err := s.root.ExecContext(s.ctx, statement); err != nil {
		s.t.Fatalf("%s: %v", statement, err)
	}
}

// run runs all phases and returns their output. traffic sends the requests of the phase "serve".
func (s *site) run(traffic func(request func())) []string {
	for _, phase := range s.app.before {
		s.runPhase(phase)
	}
	s.advanceIDs(firstMaskedID)
	s.serve(traffic)
	s.advanceIDs(firstIDAfterwards)
	for _, phase := range s.app.after {
		s.runPhase(phase)
	}
	for i, line := range s.output {
		s.output[i] = maskedID.ReplaceAllString(line, "#")
	}
	return s.output
}

func (s *site) advanceIDs(next int) {
	for _, table := range s.app.growing {
		s.exec(fmt.Sprintf("ALTER TABLE %s.`%s` AUTO_INCREMENT = %d", s.database, table, next))
	}
}

func (s *site) command(phase string, stderr io.Writer) *exec.Cmd {
	args := append(slices.Clone(s.app.command[1:]), phase)
	cmd := exec.CommandContext(s.ctx, s.app.command[0], args...)
	cmd.Env = s.env
	cmd.Stderr = stderr
	return cmd
}

func (s *site) runPhase(phase string) {
	var stderr strings.Builder
	began := time.Now()
	out, err := s.command(phase, &stderr).Output()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s\n%s", phase, err, out[max(0, len(out)-2000):], &stderr)
	}
	s.t.Logf("%s: %v", phase, time.Since(began).Round(time.Millisecond))
	s.output = append(s.output, strings.Split(string(out), "\n")...)
}

// serve runs the phase "serve", which reads the number of a request and answers with one line.
func (s *site) serve(traffic func(request func())) {
	var stderr strings.Builder
	cmd := s.command("serve", &stderr)
	stdin, err := cmd.StdinPipe()
	s.must(err)
	stdout, err := cmd.StdoutPipe()
	s.must(err)
	s.must(cmd.Start())
	answers := bufio.NewReader(stdout)
	stop := func() error {
		stdin.Close()
		rest, _ := io.ReadAll(answers)
		if err := cmd.Wait(); err != nil {
			return fmt.Errorf("serve: %w\n%s\n%s", err, rest, &stderr)
		}
		return nil
	}

	number := 0
	traffic(func() {
		number++
		// If the script has ended, the read fails too.
		fmt.Fprintln(stdin, number)
		answer, _ := answers.ReadString('\n')
		if !strings.HasPrefix(answer, fmt.Sprintf("request %d: ", number)) {
			s.t.Fatalf("request %d was answered with %q: %v", number, answer, stop())
		}
		s.output = append(s.output, answer)
	})
	s.must(stop())
}
