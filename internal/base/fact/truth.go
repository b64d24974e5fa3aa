package fact

// Truth is a three-valued boolean. The zero value is Unknown, so an unset Truth is never mistaken
// for false.
type Truth uint8

// Values of Truth.
const (
	Unknown Truth = iota
	False
	True
)

// Of converts a bool to a Truth.
func Of(b bool) Truth {
	if b {
		return True
	}
	return False
}

// String returns "true", "false" or "unknown".
func (t Truth) String() string {
	switch t {
	case True:
		return "true"
	case False:
		return "false"
	}
	return "unknown"
}

// IsTrue reports whether the condition is known to be true.
func (t Truth) IsTrue() bool { return t == True }

// IsFalse reports whether the condition is known to be false. It is not the negation of IsTrue:
// both return false for Unknown.
func (t Truth) IsFalse() bool { return t == False }

// Not negates t. The negation of Unknown is Unknown.
func (t Truth) Not() Truth {
	switch t {
	case True:
		return False
	case False:
		return True
	}
	return Unknown
}

// And returns False if any operand is False, otherwise Unknown if any is Unknown, and otherwise
// True. And() is True.
func And(ts ...Truth) Truth {
	out := True
	for _, t := range ts {
		if t == False {
			return False
		}
		if t != True {
			out = Unknown
		}
	}
	return out
}

// Or returns True if any operand is True, otherwise Unknown if any is Unknown, and otherwise False.
// Or() is False.
func Or(ts ...Truth) Truth {
	out := False
	for _, t := range ts {
		if t == True {
			return True
		}
		if t != False {
			out = Unknown
		}
	}
	return out
}

// AtLeast returns True if at least n operands are True, False if fewer than n are True or Unknown,
// and Unknown otherwise. It is used to count quorums when some peers have not responded.
func AtLeast(n int, ts ...Truth) Truth {
	yes, maybe := 0, 0
	for _, t := range ts {
		switch t {
		case True:
			yes++
		case False:
		default:
			maybe++
		}
	}
	switch {
	case yes >= n:
		return True
	case yes+maybe < n:
		return False
	}
	return Unknown
}
