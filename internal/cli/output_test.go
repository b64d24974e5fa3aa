package cli

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"connectrpc.com/connect"
)

func TestExitCodes(t *testing.T) {
	for _, c := range []struct {
		err  error
		want int
	}{
		{nil, exitOK},
		{errors.New("x"), exitFailed},
		{usagef("x"), exitUsage},
		{context.DeadlineExceeded, exitTimeout},
		{connect.NewError(connect.CodeInvalidArgument, errors.New("x")), exitUsage},
		{connect.NewError(connect.CodeFailedPrecondition, errors.New("x")), exitRefused},
		{connect.NewError(connect.CodeAlreadyExists, errors.New("x")), exitRefused},
		{connect.NewError(connect.CodeDeadlineExceeded, errors.New("x")), exitTimeout},
		{connect.NewError(connect.CodeUnavailable, errors.New("x")), exitFailed},
		{connect.NewError(connect.CodeNotFound, errors.New("x")), exitRefused},
	} {
		if got := exitCode(c.err); got != c.want {
			t.Errorf("%v: %d, want %d", c.err, got, c.want)
		}
	}
}

func TestTable(t *testing.T) {
	var out bytes.Buffer
	c := &app{Out: &out}
	if err := c.printTable([]string{"A", "LONGER"}, [][]string{{"one", ""}, {"", "two"}}); err != nil {
		t.Fatal(err)
	}
	if want := "A    LONGER\none  -\n-    two\n"; out.String() != want {
		t.Errorf("%q, want %q", out.String(), want)
	}
}
