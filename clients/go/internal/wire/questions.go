package wire

// IsInUse asks whether another session is using any of the locks, which must be sorted by name. False can also mean
// "unknown".
func IsInUse(session uint64, locks []Wanted) Call[bool] {
	encode := func(e *encoder) {
		e.uint(session)
		e.set(locks)
	}
	return Call[bool]{method: methodIsInUse, encode: encode, decode: (*decoder).bool}
}

// Question asks whether a session's application is using a lock in a mode that conflicts with Mode.
type Question struct {
	Number, Session uint64
	Name            string
	Mode            Mode
}

// Mail contains the primary's notices and questions for the attached sessions.
type Mail struct {
	Notices   []SessionNotices
	Questions []Question
}

// FetchMail answers the questions from the previous fetch on this connection, and waits for more mail. inUse lists the
// numbers of the questions whose answer is yes.
func FetchMail(inUse []uint64) Call[Mail] {
	encode := func(e *encoder) {
		e.uint(uint64(len(inUse)))
		for _, number := range inUse {
			e.uint(number)
		}
	}
	decode := func(d *decoder) Mail { return Mail{list(d, readSessionNotices), list(d, readQuestion)} }
	return Call[Mail]{method: methodFetchMail, encode: encode, decode: decode}
}

func readQuestion(d *decoder) Question { return Question{d.uint(), d.uint(), d.string(), readMode(d)} }
