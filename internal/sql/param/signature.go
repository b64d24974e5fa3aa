package param

import (
	"bytes"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Signature identifies the types that an execution leaves in a prepared statement on MySQL. It is 0
// if the values fit the derived types, which then remain, and always on MariaDB. Otherwise the
// server prepares the statement again with the types of the values, and converts the values of
// later executions to those. Signature does not allocate.
func Signature(placeholders []Placeholder, params []wire.Param) uint64 {
	const offsetBasis, prime = 14695981039346656037, 1099511628211 // of FNV-1a
	hash := uint64(offsetBasis)
	allFit := true
	for i, p := range placeholders[:min(len(placeholders), len(params))] {
		if p.derived == unknown || p.use == rowCount {
			continue
		}
		v := Value{kind: convertedKind(&params[i], p.derived)}
		allFit = allFit && v.fits(p.derived)
		// NULL leaves a parameter's type as it is. An INSERT must not get another signature for
		// each combination of NULLs.
		if v.kind == null {
			v.kind = p.derived
		}
		hash = (hash ^ uint64(v.kind)) * prime
	}
	if allFit {
		return 0
	}
	return hash | 1
}

// convertedKind estimates the kind that Value.convert returns, without converting. In doubt, it
// returns one that does not fit.
func convertedKind(p *wire.Param, derived kind) kind {
	const maxSigned = "9223372036854775807"
	sent := kindOf(p.Type, p.Unsigned)
	switch {
	case p.Null:
		return null
	case derived == date && sent.isNumber(): // it can have a time, as 20240131120000 does
		return datetime
	case sent != text:
		return sent
	case derived == date && len(p.Raw) > len("2024-01-31"):
		return datetime
	case !derived.isInteger():
		return derived
	}
	isDigits := len(bytes.Trim(p.Raw, "0123456789")) == 0
	// At equal length, digits compare as text.
	isInRange := len(p.Raw) < len(maxSigned) || len(p.Raw) == len(maxSigned) && string(p.Raw) <= maxSigned
	if isDigits && isInRange {
		if derived == year {
			return unsigned
		}
		return derived
	}
	return decimal
}
