package redo

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"
)

// A replay on a fenced server ignores read_only, and stored programs with a privileged definer can
// insert redo records. An agent therefore replays a record there only if a gateway signed it. The
// signature is a SQL comment after the settings.

const (
	signBegin, signEnd = " /* signed ", " */"
	// noSettings precedes the signature if there are no settings, because a comment alone is not a
	// valid statement.
	noSettings = "DO 0"
)

// Key derives the signing key from the password of the gateways' database account.
func Key(password string) []byte {
	sum := sha256.Sum256([]byte("records of transactions\x00" + password))
	return sum[:]
}

func (r *Record) sign(settings string, packed []byte) string {
	if settings == "" {
		settings = noSettings
	}
	return settings + signBegin + signature(r.Key, r.TxnID, r.Participant, r.Coordinator, r.Database, settings,
		packed) + signEnd
}

// VerifySignature reports whether a record has a valid gateway signature. db, settings and packed
// are the stored values of its db, settings and statement columns.
func VerifySignature(key []byte, txnID, participant, coordinator, db, settings string, packed []byte) bool {
	i := strings.LastIndex(settings, signBegin)
	if i < 0 {
		return false
	}
	return hmac.Equal([]byte(settings[i:]),
		[]byte(signBegin+signature(key, txnID, participant, coordinator, db, settings[:i], packed)+signEnd))
}

func signature(key []byte, txnID, participant, coordinator, db, settings string, packed []byte) string {
	m := hmac.New(sha256.New, key)
	for _, part := range []string{txnID, participant, coordinator, db, settings, string(packed)} {
		m.Write(binary.AppendUvarint(nil, uint64(len(part))))
		m.Write([]byte(part))
	}
	return fmt.Sprintf("%x", m.Sum(nil))
}
