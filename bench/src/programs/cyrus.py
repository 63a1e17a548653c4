"""cyrus.py LMTP_SOCKET USER...: all users at once get 50 mails, and read, flag and expunge them."""
import imaplib
import smtplib
import sys
from concurrent.futures import ThreadPoolExecutor

MAILS = 50
TEXT = ("x" * 78 + "\r\n") * 100


def use_mailbox(user: str) -> None:
    with smtplib.LMTP(sys.argv[1]) as transport:
        for number in range(MAILS):
            head = f"From: <sender@example.org>\r\nSubject: {number}\r\nMessage-ID: <{number}.{user}@example.org>\r\n\r\n"
            transport.sendmail("sender@example.org", [user], head + TEXT)
    with imaplib.IMAP4("127.0.0.1", 143) as session:
        session.login(user, "any")
        assert session.select("INBOX") == ("OK", [str(MAILS).encode()])
        for number in range(1, MAILS + 1):
            part = session.fetch(str(number), "(BODY[TEXT])")[1][0]
            assert isinstance(part, tuple) and part[1] == TEXT.encode(), (user, number)
        session.store("1:*", "+FLAGS", "\\Deleted")
        assert len(session.expunge()[1]) == MAILS


with ThreadPoolExecutor() as users:
    list(users.map(use_mailbox, sys.argv[2:]))
