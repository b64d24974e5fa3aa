package errno_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestOnlyServerErrorsMatch(t *testing.T) {
	deadlock := wire.Errorf(errno.Deadlock, "Deadlock found")
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{deadlock, true},
		{errors.Join(errors.New("shard -80"), fmt.Errorf("shard 80-: %w", deadlock)), true},
		{errcode.Wrap(errcode.TopoUnreachable, deadlock), true},
		{errcode.New(errcode.Deadlock), false}, // clients get the same number
		{errors.New(deadlock.Error()), false},
		{nil, false},
	} {
		if errno.IsLockConflict(tt.err) != tt.want || errno.InClass(tt.err, "40") != tt.want {
			t.Errorf("%v: want %v", tt.err, tt.want)
		}
	}
	if errno.Is(nil, 0) || errno.InClass(&wire.MySQLError{Errno: errno.TooManyConnections}, errno.ClassData) {
		t.Error("a missing number or SQLSTATE matched")
	}
}

func TestNamesKey(t *testing.T) {
	for text, want := range map[string]bool{
		"Duplicate entry 'a' for key 'email'":          true,
		"Duplicate entry 'a' for key 'customer.email'": true,
		"Duplicate entry 'a' for key 'old_email'":      false,
		"Duplicate entry 'email' for key 'PRIMARY'":    false,
	} {
		if errno.NamesKey(wire.Errorf(errno.DuplicateEntry, "%s", text), "email") != want {
			t.Errorf("%s: want %v", text, want)
		}
	}
}
