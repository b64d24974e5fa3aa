package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/test/outcome"
)

// suite is the tests of one package. The queue runs only one of them at a time, so a suite needs
// no lock.
type suite struct {
	dir   string
	race  bool
	alone bool
	// wrapper is a program that runs the test binary, which it gets as its arguments.
	wrapper string
	// built has the test binaries that this run has compiled.
	built map[string]bool
}

// parseSuite reads a line of the form "DIRECTORY [race] [alone] [wrapper=PROGRAM]".
func parseSuite(line string) (*suite, error) {
	dir, options, _ := strings.Cut(strings.TrimSpace(line), " ")
	s := &suite{dir: filepath.Clean(dir), built: map[string]bool{}}
	for option := range strings.FieldsSeq(options) {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "race":
			s.race = true
		case "alone":
			s.alone = true
		case "wrapper":
			s.wrapper = value
		default:
			return nil, fmt.Errorf("package %s has the unknown option %q", dir, option)
		}
	}
	return s, nil
}

// testNames lists the package's tests and fuzz targets. It reads the source, because compiling
// every package just to list its tests would use up a short budget.
func (s *suite) testNames() ([]string, error) {
	pkg, err := build.ImportDir(s.dir, 0)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, name := range slices.Concat(pkg.TestGoFiles, pkg.XTestGoFiles) {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(s.dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, declaration := range file.Decls {
			function, ok := declaration.(*ast.FuncDecl)
			if !ok || function.Recv != nil || function.Name.Name == "TestMain" {
				continue
			}
			if name := function.Name.Name; strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "Fuzz") {
				names = append(names, name)
			}
		}
	}
	return names, nil
}

// execution is what one run of a test produced.
type execution struct {
	outcome outcome.Outcome
	// duration excludes the compilation.
	duration time.Duration
	// events is the output of test2json.
	events []byte
}

// run runs one test in a process of its own, so that a crash or a hang costs only that test.
// Binaries go into the directory scratch. A package that does not compile counts as a failure.
func (s *suite) run(name, scratch string, timeout time.Duration) execution {
	// The race detector distorts allocations, so tests that measure memory run without it.
	race := s.race && !strings.HasPrefix(name, "TestFootprint")
	binary := filepath.Join(scratch, fmt.Sprintf("%s-race=%t.test", strings.ReplaceAll(s.dir, "/", "-"), race))
	if !s.built[binary] {
		compile := exec.Command("go", "test", "-c", "-vet=off", fmt.Sprintf("-race=%t", race), "-o", binary)
		compile.Dir = s.dir
		if out, err := compile.CombinedOutput(); err != nil {
			return s.failure(name, fmt.Sprintf("compile the tests: %v\n%s", err, out))
		}
		s.built[binary] = true
	}

	args := []string{"tool", "test2json", "-p", s.dir}
	if s.wrapper != "" {
		args = append(args, s.wrapper)
	}
	args = append(args, binary, "-test.v=test2json", "-test.paniconexit0", "-test.run=^"+name+"$",
		"-test.timeout="+timeout.String())
	command := exec.Command("go", args...)
	command.Dir = s.dir
	command.Stderr = os.Stderr
	// A crashed test can leave a child that keeps the output pipe open.
	command.WaitDelay = time.Minute
	began := time.Now()
	events, runErr := command.Output()
	done := execution{duration: time.Since(began), events: events}

	results, err := outcome.Read(bytes.NewReader(events))
	if err != nil {
		return s.failure(name, fmt.Sprintf("read the test's events: %v", err))
	}
	done.outcome = results.Highest()
	endedSilently := runErr != nil || len(results) == 0
	if endedSilently && done.outcome != outcome.Failed {
		done.outcome = outcome.Failed
		done.events = append(done.events, s.failure(name, fmt.Sprintf("the test has no result: %v", runErr)).events...)
	}
	return done
}

// event has the fields of a test2json event that this command uses.
type event struct{ Action, Package, Test, Output string }

// failure returns the execution of a test that could not report its own result.
func (s *suite) failure(name, reason string) execution {
	var events bytes.Buffer
	encoder := json.NewEncoder(&events)
	// Encoding strings into a buffer cannot fail.
	_ = encoder.Encode(event{"output", s.dir, name, reason + "\n"})
	_ = encoder.Encode(event{"fail", s.dir, name, ""})
	return execution{outcome: outcome.Failed, events: events.Bytes()}
}

// output returns what the test printed.
func (e execution) output() string {
	var text strings.Builder
	for events := json.NewDecoder(bytes.NewReader(e.events)); events.More(); {
		var next event
		if err := events.Decode(&next); err != nil {
			break
		}
		if !strings.HasPrefix(next.Output, "=== ") {
			text.WriteString(next.Output)
		}
	}
	return text.String()
}
