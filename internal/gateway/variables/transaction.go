package variables

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Completion reports whether COMMIT or ROLLBACK begins another transaction or ends the session.
// Servers never get completion_type, because it would also apply to the gateway's own commits.
func (v *Variables) Completion(st *parse.TxnStmt) (chain, release bool) {
	return st.Chain || v.completion == "CHAIN" && !st.NoChain, st.Release || v.completion == "RELEASE" && !st.NoRelease
}

// CompletionType returns the value of completion_type.
func (v *Variables) CompletionType() string { return cmp.Or(v.completion, "NO_CHAIN") }

// parseEnum returns the member that a SQL value selects by name or by position.
func parseEnum(name, value string, members ...string) (string, error) {
	if n, err := strconv.Atoi(value); err == nil && n >= 0 && n < len(members) {
		return members[n], nil
	}
	value = strings.Trim(value, `'"`)
	if word := strings.ToUpper(value); slices.Contains(members, word) {
		return word, nil
	}
	return "", wire.Errorf(errno.WrongVariableValue, "Variable '%s' can't be set to the value of '%s'", name, value)
}

// addCharacteristic assigns the isolation level or access mode. With @@name and no scope,
// the value applies only to the next transaction.
func (v *Variables) addCharacteristic(ch *pendingSet, name, value string, nextOnly bool) error {
	text := "READ WRITE"
	if strings.HasSuffix(name, "isolation") {
		level, err := parseIsolation(name, value)
		if err != nil {
			return err
		}
		text = "ISOLATION LEVEL " + strings.ReplaceAll(level, "-", " ")
	} else if on, err := ParseBool(name, cmp.Or(value, "0")); err != nil {
		return err
	} else if on {
		text = "READ ONLY"
	}
	v.back.KeepLevel()
	if !nextOnly || !v.cfg.MariaDB && strings.HasPrefix(name, "tx_") {
		ch.next.Set(name, value)
		ch.changed = true
		ch.after = append(ch.after, func() error { v.overrideNext(text); return nil })
		return nil
	}
	if v.back.Tx.Open() {
		return errcode.New(errcode.TxnStateChange)
	}
	ch.after = append(ch.after, func() error { v.back.Tx.SetNext(text); return nil })
	return nil
}

// overrideNext lets a session characteristic replace one that was set for the next transaction.
func (v *Variables) overrideNext(characteristic string) {
	if !v.back.Tx.Open() {
		v.back.Tx.ClearNext(characteristic)
	}
}

// parseIsolation returns the isolation level that a SQL value selects. An empty value is the
// default.
func parseIsolation(name, value string) (string, error) {
	return parseEnum(name, cmp.Or(value, "REPEATABLE-READ"),
		"READ-UNCOMMITTED", "READ-COMMITTED", "REPEATABLE-READ", "SERIALIZABLE")
}
